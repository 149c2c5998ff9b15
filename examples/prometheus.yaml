# A Prometheus configuration for Tiercast. It needs a token and the system's CA: see docs/how-to/monitoring.md.
global:
  scrape_interval: 15s

rule_files:
  - tiercast-alerts.yaml             # tiercast example prometheus-alerts > /etc/prometheus/tiercast-alerts.yaml

scrape_configs:
  # Metrics of the whole system, from any web role. List several web roles so that alerts keep working if one is down.
  - job_name: tiercast
    scheme: https
    authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
    tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    static_configs:
      - targets: ["10.1.0.11:8443"]

  # Metrics of each server and its worker processes, roles and programs, through the same web role. Remove this job
  # if you only need the system metrics.
  - job_name: tiercast-servers
    scheme: https
    authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
    tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    http_sd_configs:                 # discovers the servers of the active revision and their sites
      - url: https://10.1.0.11:8443/metrics/servers
        authorization: {type: Bearer, credentials_file: /etc/prometheus/tiercast.token}
        tls_config: {ca_file: /etc/prometheus/tiercast-ca.pem}
    relabel_configs:
      - {source_labels: [__address__], target_label: __param_server}
      - {source_labels: [__param_server], target_label: instance}
      - {target_label: __address__, replacement: "10.1.0.11:8443"}
