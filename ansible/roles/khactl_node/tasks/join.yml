---
# One token serves the whole run. It reaches kubeadm through standard input and a file on a tmpfs, never on a command line.
- name: Find a member that answers
  khactl.cluster.sh:
    cmd: khactl -o json status >/dev/null
  delegate_to: "{{ item }}"
  loop: "{{ groups['khactl_hosts'] }}"
  register: khactl_node_members
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  run_once: true

- name: Join with a worker token
  when: not ansible_check_mode
  vars:
    khactl_node_member: >-
      {{ khactl_node_members.results | selectattr('rc', 'defined') | selectattr('rc', 'equalto', 0) | map(attribute='item') | first
      | default(groups['khactl_hosts'][0]) }}
  block:
    - name: Create a worker token
      ansible.builtin.command:
        argv: [khactl, -o, json, token, create, --role, worker, --ttl, "{{ khactl_token_ttl }}"]
      delegate_to: "{{ khactl_node_member }}"
      register: khactl_node_token
      changed_when: true
      failed_when: false
      no_log: true
      run_once: true

    - name: Show why there is no token
      ansible.builtin.assert:
        that: khactl_node_token.rc | default(1) == 0
        fail_msg: "{{ khactl_node_token.stderr_lines | default([khactl_node_token.msg | default('')], true) }}"
        quiet: true

    - name: Run kubeadm join
      ansible.builtin.command:
        argv:
          - sh
          - -ec
          - |
            install -d -m 0700 /run/khactl-join
            trap 'rm -rf /run/khactl-join' EXIT
            IFS= read -r discovery
            printf '%s\n' "$discovery" >/run/khactl-join/discovery.conf
            config=/run/khactl-join/config.yaml
            cat >"$config"
            # The leftovers of a failed join would block this one.
            systemctl stop kubelet.service
            rm -f /etc/kubernetes/kubelet.conf /etc/kubernetes/bootstrap-kubelet.conf /etc/kubernetes/pki/ca.crt
            timeout "$0" kubeadm join --config "$config"
          - "{{ khactl_timeout_seconds }}"
        stdin: |
          {{ khactl_node_discovery | to_json }}
          {{ lookup('ansible.builtin.template', 'join.yaml.j2') }}
      register: khactl_node_join
      changed_when: true
      failed_when: false
      no_log: true
      when: not khactl_node_facts.joined

    # Unlike a second kubeadm join, this keeps the kubelet's configuration and works while the Node still counts as Ready.
    - name: Replace the kubelet's expired certificate
      ansible.builtin.command:
        argv:
          - sh
          - -ec
          - |
            read -r token
            server=$(awk '$1 == "server:" { print $2; exit }' /etc/kubernetes/kubelet.conf)
            bootstrap=/etc/kubernetes/bootstrap-kubelet.conf
            trap 'rm -f "$bootstrap"' EXIT
            install -m 0600 /dev/null "$bootstrap"
            cat >"$bootstrap" <<END
            apiVersion: v1
            kind: Config
            clusters:
            - name: cluster
              cluster:
                server: $server
                certificate-authority-data: $(base64 -w0 /etc/kubernetes/pki/ca.crt)
            users: [{name: bootstrap, user: {token: "$token"}}]
            contexts: [{name: bootstrap, context: {cluster: cluster, user: bootstrap}}]
            current-context: bootstrap
            END
            systemctl restart kubelet.service
            timeout "$0" sh -c 'until openssl x509 -checkend 0 -noout -in /var/lib/kubelet/pki/kubelet-client-current.pem; do sleep 1; done'
          - "{{ khactl_timeout_seconds }}"
        stdin: "{{ khactl_node_created.token }}"
      register: khactl_node_renewal
      changed_when: true
      failed_when: false
      no_log: true
      when: khactl_node_facts.expired
  always:
    - name: Revoke the token
      ansible.builtin.command:
        argv: [khactl, token, revoke, "{{ (khactl_node_token.stdout | from_json).token | split('.') | first }}"]
      delegate_to: "{{ khactl_node_member }}"
      changed_when: true
      run_once: true
      when: khactl_node_token.rc | default(1) == 0

- name: Require a new certificate
  ansible.builtin.assert:
    that: khactl_node_renewal.rc | default(1) == 0
    fail_msg: "the kubelet's certificate has expired, and it got no new one: check the host's clock, and see journalctl -u kubelet"
    quiet: true
  when: khactl_node_renewal is not skipped

- name: Show why a host could not join
  ansible.builtin.assert:
    that: khactl_node_join.rc | default(1) == 0
    fail_msg: >-
      {{ ['kubeadm join failed or timed out; see journalctl -u kubelet']
      + khactl_node_created.warnings | default([]) | reject('search', 'discovery_kubeconfig') | list
      + khactl_node_join.stderr_lines | default([]) | map('regex_replace', '[a-z0-9]{6}[.][a-z0-9]{16}', 'TOKEN') | list }}
    quiet: true
  when: khactl_node_join is not skipped

# kubeadm returns once the kubelet has its certificate, also if the kubelet crashes right afterwards.
- name: Confirm that the Node has registered
  when: khactl_node_join is not skipped
  block:
    - name: Wait for the Node
      ansible.builtin.uri:
        url: "https://{{ khactl_node_endpoint }}/api/v1/nodes/{{ khactl_host_name }}"
        client_cert: /var/lib/kubelet/pki/kubelet-client-current.pem
        ca_path: /etc/kubernetes/pki/ca.crt
        use_proxy: false
      register: khactl_node_registered
      until: khactl_node_registered is succeeded
      retries: 20
      delay: 2
  rescue:
    - name: Read the kubelet's log
      ansible.builtin.command: journalctl --unit kubelet.service --no-pager --output cat --lines 30
      register: khactl_node_log
      changed_when: false

    - name: Show why the Node has not registered
      ansible.builtin.fail:
        msg: "{{ ['The kubelet has joined, but its Node has not registered'] + khactl_node_log.stdout_lines }}"
