# SPDX-License-Identifier: Apache-2.0
# Keeps an archive of the cluster of statefulset.yml at most a second behind, with the last two hours
# (docs/operate/backup.md). No Kubernetes has run this file.
# Put in an image that has rguard-backup, such as Debian with the package raftguard-tools of `make deb`. With
# kustomization.yaml, the nodes and the secret are named raftguard. Choose a storage class that outlives the nodes' volumes.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: rguard-archive
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rguard-archive
spec:
  # An archive has one writer.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: rguard-archive}
  template:
    metadata:
      labels: {app: rguard-archive}
    spec:
      # Process 1 would ignore SIGTERM.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: rguard-kv}
      containers:
        - name: rguard-archive
          image: raftguard-tools
          command: [rguard-backup]
          args:
            - archive
            - --follow
            - --keep=12
            - --key-file=/secret/cluster.key
            - rguard-kv-1.rguard-kv:7101,rguard-kv-2.rguard-kv:7101,rguard-kv-3.rguard-kv:7101
            - /backups/archive
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: rguard-archive}
        - name: secret
          secret:
            secretName: rguard-kv
            defaultMode: 0440
            items: [{key: cluster.key, path: cluster.key}]
