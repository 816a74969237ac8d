# PostgreSQL on the volume of driver.py, for a lab whose member cp1 runs Pods. prepare.sh fills in the placeholders.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: san}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: san}
    rules: [{apiGroups: [storage.k8s.io], resources: [volumeattachments, volumeattachments/status], verbs: [list, patch]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: san}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: san}
    subjects: [{kind: ServiceAccount, name: san, namespace: default}]
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: san.test}, spec: {attachRequired: true}}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: san-controller}
    spec:
      selector: {matchLabels: {app: san-controller}}
      template:
        metadata: {labels: {app: san-controller}}
        spec:
          nodeSelector: {kubernetes.io/hostname: cp1}
          serviceAccountName: san
          terminationGracePeriodSeconds: 1
          containers:
            - name: driver
              image: "@IMAGE@"
              command: [/usr/bin/python3, /san/driver.py, controller]
              volumeMounts:
                - &at-usr {name: usr, mountPath: /usr, readOnly: true}
                - &at-lib {name: lib, mountPath: /lib, readOnly: true}
                - &at-loader {name: loader, mountPath: /lib64, readOnly: true}
                - &at-san {name: san, mountPath: /san}
          volumes:
            - &usr {name: usr, hostPath: {path: /usr}}
            - &lib {name: lib, hostPath: {path: /lib}}
            - &loader {name: loader, hostPath: {path: "@LOADER@"}}
            - &san {name: san, hostPath: {path: "@SAN@"}}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: san-node}
    spec:
      selector: {matchLabels: {app: san-node}}
      template:
        metadata: {labels: {app: san-node}}
        spec:
          affinity: &workers
            nodeAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [cp1]}]}]
          tolerations: [{operator: Exists}]
          terminationGracePeriodSeconds: 1
          containers:
            - name: driver
              image: "@IMAGE@"
              command: [/usr/bin/python3, /san/driver.py, node, $(NODE)]
              env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
              securityContext: {privileged: true}
              volumeMounts: [*at-usr, *at-lib, *at-loader, *at-san, {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}]
          volumes: [*usr, *lib, *loader, *san, {name: kubelet, hostPath: {path: /var/lib/kubelet}}]
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: data}
    spec: {storageClassName: san, capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: san.test, volumeHandle: disk}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {storageClassName: san, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - {apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {peer: db}, ports: [{port: 5432}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: sql}, spec: {type: NodePort, selector: {app: db}, ports: [{port: 5432, nodePort: 30432}]}}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          affinity: *workers
          securityContext: {runAsUser: 65534, runAsGroup: 65534}
          containers:
            - name: db
              image: "@IMAGE@"
              # All nodes share a kernel, so the lock detects a second copy on any of them.
              args:
                - -ec
                - |
                  exec 9>/data/lock
                  /usr/bin/flock -n 9 || { touch /data/overlap; exit 1; }
                  exec @SERVER@ -D /data/db
              readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2, timeoutSeconds: 5}
              volumeMounts: [*at-usr, *at-lib, *at-loader, {name: data, mountPath: /data}]
          volumes: [*usr, *lib, *loader, {name: data, persistentVolumeClaim: {claimName: data}}]
