# SPDX-License-Identifier: Apache-2.0
# Three nodes of rguard-kv, for Kubernetes 1.30 or newer (docs/operate/containers.md).
# kustomization.yaml adapts it to any other program of rguard_main(), which lacks the three marked flags.
# No Kubernetes has run this file. A test runs its command and its probes in Linux namespaces.
# The pods of a new cluster wait until it is founded, once:
#     kubectl exec rguard-kv-1 -- /rguard-kv member --key-file /secret/cluster.key rguard-kv-1.rguard-kv:7101 found
apiVersion: v1
kind: Service
metadata:
  name: rguard-kv
spec:
  clusterIP: None
  # No node is ready before the nodes have found each other.
  publishNotReadyAddresses: true
  selector: {app: rguard-kv}
  ports:
    - {name: peers, port: 7101}
    - {name: handover, port: 7101, protocol: UDP}
    - {name: clients, port: 7201}
    - {name: metrics, port: 7301}
---
apiVersion: v1
kind: Service
metadata:
  name: rguard-kv-clients
spec:
  selector: {app: rguard-kv}
  ports:
    - {name: clients, port: 7201}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rguard-kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: rguard-kv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rguard-kv
spec:
  serviceName: rguard-kv
  # Changing this number changes no membership, and the budget above counts pods, not members.
  replicas: 3
  # A pod's number is its node's id, and ids begin at 1.
  ordinals: {start: 1}
  # In the default order the second pod waits until the first is ready, which needs a majority.
  podManagementPolicy: Parallel
  # With that policy a rolling update deletes a pod even while another is not ready, and it never
  # asks the budget above. An eviction does, so the pods are updated by evicting them.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: rguard-kv}
  template:
    metadata:
      labels: {app: rguard-kv}
    spec:
      # The pod's own init is then process 1, so the watchdog outlives a node that is killed.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: rguard-kv}
      containers:
        - name: rguard-kv
          image: rguard-kv
          env:
            - name: ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          args:
            - --id=$(ID)
            # The top of a volume may hold lost+found, and a data directory holds nothing foreign.
            - --dir=/data/node
            - --peers=1=rguard-kv-1.rguard-kv:7101,2=rguard-kv-2.rguard-kv:7101,3=rguard-kv-3.rguard-kv:7101
            # [::] takes IPv4 and IPv6. A kernel without IPv6 needs 0.0.0.0 in all three places.
            - --bind=[::]:7101
            - --key-file=/secret/cluster.key
            - --listen=[::]:7201
            - --announce=rguard-kv-$(ID).rguard-kv.$(NAMESPACE).svc:7201
            - --client-cert=/secret/tls.pem # own flag
            - --client-key=/secret/tls.key # own flag
            - --users=/secret/users # own flag
            - --metrics=[::]:7301
          ports:
            - {name: peers, containerPort: 7101}
            - {name: handover, containerPort: 7101, protocol: UDP}
            - {name: clients, containerPort: 7201}
            - {name: metrics, containerPort: 7301}
          # /live answers while the loop runs or the node is busy. /health also fails for a poisoned node,
          # which a restart does not cure. A node whose port shares the replica's loop, as in rguard-kv,
          # answers nothing while it is busy: its start may take an hour, and a reload two minutes.
          startupProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 2
            failureThreshold: 2
          # Services and load balancers take a moment to learn that the pod is going. It serves meanwhile.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: rguard-kv, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
