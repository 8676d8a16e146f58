# For the Prometheus operator. The job is named parley, which the alert rules expect.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: parley
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {app.kubernetes.io/name: parley}
  podMetricsEndpoints:
    - port: monitor
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
