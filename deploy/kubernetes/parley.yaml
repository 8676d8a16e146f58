# Three secured agents. Build the image from the Dockerfile, set its name below, then:
#
#   ./identities.sh 3
#   kubectl create secret generic parley-identities --from-file=secret
#   kubectl apply -f parley.yaml
#   kubectl exec parley-0 -- parley doctor
#
# A pod sees only its own key. Files that are mounted singly are read-only and do not follow the
# Secret: after a renewal or revocation, replace the Secret and restart the pods.
# "parley keys rotate" needs the identity on a writable volume instead.
apiVersion: v1
kind: Service
metadata:
  name: parley
  labels: {app.kubernetes.io/name: parley}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # pods look for each other before they are ready
  selector: {app.kubernetes.io/name: parley}
  ports:
    - {name: gossip, port: 7946}
    - {name: monitor, port: 7949}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: parley
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: parley}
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
    matchLabels: {app.kubernetes.io/name: parley}
  template:
    metadata:
      labels: {app.kubernetes.io/name: parley}
    spec:
      terminationGracePeriodSeconds: 60 # above --grace; SIGTERM drains the agent, so it needs no preStop hook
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
            matchLabels: {app.kubernetes.io/name: parley}
      containers:
        - name: parley
          image: parley
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - --identity=/identity
            - --data-dir=/data/parley
            - --retry-join=parley.$(POD_NAMESPACE).svc
            - --bind=$(POD_IP)
            - --monitor=[::]:7949
            - --log-format=json
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: GOMEMLIMIT, value: 900MiB}
          ports:
            - {name: gossip, containerPort: 7946} # all traffic between nodes
            - {name: gossip-udp, containerPort: 7946, protocol: UDP} # optional
            - {name: monitor, containerPort: 7949}
          startupProbe: # the agent verifies its outbox before it answers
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
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: identities, mountPath: /identity/node.crt, subPathExpr: $(POD_NAME).crt}
            - {name: identities, mountPath: /identity/node.key, subPathExpr: $(POD_NAME).key}
            - {name: identities, mountPath: /identity/ca.crt, subPath: ca.crt}
            - {name: identities, mountPath: /identity/gossip.key, subPath: gossip.key}
            - {name: identities, mountPath: /identity/revoked, subPath: revoked}
            - {name: data, mountPath: /data}
            - {name: run, mountPath: /run}
      volumes:
        - name: identities
          secret: {secretName: parley-identities, defaultMode: 0440}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
