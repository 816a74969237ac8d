apiVersion: khactl.io/v1alpha1
kind: Cluster
metadata:
  name: prod
spec:
  vip:
    addresses:
    - 10.77.0.100/24
    interface: auto
    profile: lan
    preference: []
    failback: false
    onAcquire:
      command:
      - /bin/true
      timeoutSeconds: 30
      periodSeconds: 60
  balancer:
    port: 6443
    method: round-robin
    health:
      scheme: https
      path: /readyz
      caFile: ""
      periodMs: 500
      timeoutMs: 500
      rise: 2
      fall: 2
    weights: {}
    proxyProtocol: false
    limits:
      connections: 20000
      halfOpen: 1000
      halfOpenMs: 10000
  raft:
    heartbeatMs: 250
    electionTimeoutMs:
    - 500
    - 1000
  controlPlane:
    mode: managed
    kubernetesVersion: v1.34.3
    bundle: /b
    apiServer:
      port: 6443
      extraSans: []
      extraArgs: {}
    scheduler:
      extraArgs: {}
      leaderElection:
        leaseDuration: 15s
        renewDeadline: 10s
        retryPeriod: 1s
    etcd:
      extraArgs: {}
      probes:
        startup:
          tcpSocket: {}
          initialDelayMs: 0
          periodMs: 1000
          timeoutMs: 1000
          successThreshold: 1
          failureThreshold: 600
        liveness:
          enabled: false
        readiness:
          exec:
            command:
            - /bin/true
          initialDelayMs: 0
          periodMs: 5000
          timeoutMs: 1000
          successThreshold: 1
          failureThreshold: 2
      compareEvery: 4h
  network:
    podCidr: 10.244.0.0/16
    serviceCidr: 10.96.0.0/12
    clusterDomain: cluster.local
  backup:
    recipients:
    - age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t
    schedule: 0 */6 * * *
    continuous: true
    retention:
      count: 8
      hourly: 0
      daily: 7
      weekly: 4
      monthly: 6
    targets:
      a:
        directory: /a
        allHosts: false
      b:
        url: s3://b/c
        virtualHosted: false
        instanceCredentials: false
  repair:
    automatic: false
    minInterval: 10m
  failover:
    impairedHosts: avoid
    lostNodes: report
  endpoint: api.example.org
  addons:
    takeOver: false
    coredns:
      enabled: true
      replicas: 2
      resources:
        limits:
          cpu: "1"
      tolerations:
      - operator: Exists
    kubeProxy:
      enabled: true
    metricsServer:
      enabled: true
      replicas: 2
    localStorage:
      enabled: true
      defaultClass: true
    networkPolicy:
      enabled: true
    kubelet:
      config:
        maxPods: 50
  nodes:
    bundle: /n
    controlPlane: tainted
    network: builtin
    maxUnavailable: 1
    containerd:
      runtimes:
        a: {}
    kubelet:
      extraArgs:
        v: "2"
    pools:
      a:
        kubelet:
          config:
            maxPods: 20
    fencing:
      command:
      - /bin/false
      timeoutSeconds: 60
    registries:
      "*":
        mirrors:
        - https://m.test
      quay.io:
        caFile: /a
    proxy:
      https: http://p.test:3128
  files:
    a:
      sha256: 2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881
      components:
      - kube-apiserver
  authentication:
    oidc:
    - issuer: https://i.test
      audiences:
      - a
      usernameClaim: sub
      usernamePrefix: "oidc:"
      groupsClaim: groups
      groupsPrefix: "oidc:"
      requiredClaims: {}
      scopes: []
  servingCertificates:
    names:
    - a.test
    addresses: []
  security:
    audit: true
  metrics:
    remote: true
  alerts:
    webhooks: []
    alertmanagers: []
    afterSeconds: 10
    caFile: ""
