# Values for kube-prometheus-stack. The control plane does not run in pods, so the chart's own Services would have no endpoints.
kubeEtcd: {enabled: false}
kubeProxy: {enabled: false}
kubeScheduler: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeControllerManager: {service: {enabled: false}, serviceMonitor: {enabled: false}}
prometheus:
  additionalServiceMonitors:
    - name: gatehouse-control-plane
      jobLabel: jobLabel
      namespaceSelector: {matchNames: [kube-system]}
      selector:
        matchExpressions: [{key: jobLabel, operator: In, values: [kube-scheduler, kube-controller-manager]}]
      endpoints:
        - port: http-metrics
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {insecureSkipVerify: true}
