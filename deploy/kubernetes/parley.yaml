# Three agents that keep their names and their stored messages, and replicate the group jobs of all pods.
# A pod sees only its own invitation, and keeps its identity on its volume.
# See "Kubernetes" in docs/operations/containers.md for instructions.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: parley
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: agent}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: parley
spec:
  serviceName: parley
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: agent}
  template:
    metadata:
      labels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: agent}
    spec:
      terminationGracePeriodSeconds: 60 # at least 5 s above --grace; SIGTERM shuts the agent down gracefully
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: agent}
      containers:
        - name: parley
          image: parley
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - --identity=/data/identity
            - --data-dir=/data/parley
            - --retry-join=file:/invitation
            - --retry-join=parley.$(POD_NAMESPACE).svc
            - --outbox-at=parley-0,parley-1,parley-2
            - --bind=$(POD_IP)
            - --monitor=[::]:7949
            - --log-format=json
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: gossip, containerPort: 7946} # all traffic between nodes
            - {name: gossip-udp, containerPort: 7946, protocol: UDP} # optional
            - {name: monitor, containerPort: 7949}
          startupProbe: # the agent verifies its outbox before it responds
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: monitor}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 2Gi} # enough for a full replicated outbox
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: invitations, mountPath: /invitation, subPathExpr: $(POD_NAME)}
            - {name: data, mountPath: /data}
            - {name: run, mountPath: /run}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: invitations
          secret: {secretName: parley-invitations, defaultMode: 0440}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
