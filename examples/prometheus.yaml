# Prometheus: what to scrape of a system, with a token and the system's CA. docs/how-to/monitoring.md tells how.
global:
  scrape_interval: 15s

rule_files:
  - tiercast-alerts.yaml             # tiercast example prometheus-alerts > /etc/prometheus/tiercast-alerts.yaml

scrape_configs:
  # The whole system, asked of any web role. Name several, and the alerts go on when one is down.
  - job_name: tiercast
    scheme: https
    authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
    tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    static_configs:
      - targets: ["10.1.0.11:8443"]

  # Each server by itself, through the same web role, with its nodes, roles and programs by name. Leave it out if the
  # metrics of the system are enough.
  - job_name: tiercast-servers
    scheme: https
    authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
    tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    http_sd_configs:                 # the servers of the active revision, with their sites
      - url: https://10.1.0.11:8443/metrics/servers
        authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
        tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    relabel_configs:
      - {source_labels: [__address__], target_label: __param_server}
      - {source_labels: [__param_server], target_label: instance}
      - {target_label: __address__, replacement: "10.1.0.11:8443"}
