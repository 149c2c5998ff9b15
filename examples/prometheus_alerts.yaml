# Prometheus alerting rules. Each `command` annotation shows how to investigate. Adjust the thresholds to your needs.
groups:
  - name: tiercast
    rules:
      - alert: TiercastNotMeasured
        expr: absent(tiercast_system_up)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus is not receiving metrics from Tiercast
          description: No web role responds, its certificate is from another CA, or the token was rejected. The Targets page in Prometheus shows the cause.
          command: tiercast status

      - alert: TiercastNoCoordinator
        expr: max(tiercast_system_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The web roles cannot reach a coordinator
          description: Programs keep running, but you cannot make changes until a coordinator is active again.
          command: tiercast store status

      - alert: TiercastNeedsRecovery
        expr: max(tiercast_mic_needs_recovery) == 1
        labels: {severity: critical}
        annotations:
          summary: The store has lost a revision that servers are running
          description: The coordinator rejects all changes until you recover the store.
          command: tiercast store status

      - alert: TiercastCoordinatorChanges
        expr: max(changes(tiercast_mic_term[30m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The coordinator failed over {{ $value }} times in 30 minutes
          command: tiercast store status

      - alert: TiercastServersFailed
        expr: max by (state) (tiercast_servers{state=~"failed|reverted|lost|stale|stranded"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Servers in the state {{ $labels.state }}: {{ $value }}"
          command: tiercast status --not-converged

      - alert: TiercastSiteAway
        expr: min by (site) (tiercast_site_contact_age_seconds) > 300
        labels: {severity: critical}
        annotations:
          summary: Site {{ $labels.site }} has been offline for {{ $value | humanizeDuration }}
          description: The site's programs keep running with the last revision that the site received.
          command: tiercast status --site {{ $labels.site }}

      - alert: TiercastServersAway
        expr: max by (state) (tiercast_servers{state=~"pending|unknown"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Offline servers in the state {{ $labels.state }}: {{ $value }}"
          command: tiercast status --not-converged

      - alert: TiercastRolloutFailed
        expr: max(tiercast_rollout_state{state="failed"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The rollout of the active revision has failed
          command: tiercast rollout status

      - alert: TiercastRolloutSlow
        expr: max(tiercast_rollout_state{state="running"}) == 1 unless max(tiercast_rollout_waiting_for_window) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The rollout of the active revision has been in progress for 15 minutes
          command: tiercast rollout status

      - alert: TiercastRolesUnhealthy
        expr: max by (type, state) (tiercast_roles{state=~"degraded|failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Roles of type {{ $labels.type }} that are {{ $labels.state }}: {{ $value }}"
          command: tiercast roles --type {{ $labels.type }}

      - alert: TiercastProgramsRestart
        expr: max by (reason) (increase(tiercast_program_restarts_total{reason=~"crash|probe|lost"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Programs were restarted {{ $value | humanize }} times in 15 minutes, reason: {{ $labels.reason }}"
          command: tiercast events --since 1h

      - alert: TiercastRoleRestarts
        expr: increase(tiercast_role_restarts_total{reason=~"crash|probe|lost"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.role }} on {{ $labels.instance }} was restarted {{ $value | humanize }} times in 15 minutes"
          command: tiercast logs {{ $labels.role }} --previous

      - alert: TiercastCertificateEnds
        expr: min by (certificate) (tiercast_certificate_end_timestamp_seconds) - time() < 60 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate expires in {{ $value | humanizeDuration }}"
          description: A server renews its certificate after six months, unless it is offline. To replace the CA certificate, rotate the CA.
          command: tiercast server rotation

      - alert: TiercastWebCertificateEnds
        expr: min by (instance, certificate) (tiercast_https_certificate_end_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The HTTPS certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          command: tiercast roles --type ws

      - alert: TiercastStoreBehind
        expr: max(tiercast_store_lag_entries) > 1000 or max(tiercast_store_silence_seconds) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A store member is lagging or not responding
          description: If another member fails, the store may lose its quorum, and you could not make changes.
          command: tiercast store status

      - alert: TiercastStoreAlarms
        expr: max(tiercast_store_alarms) > 0
        labels: {severity: critical}
        annotations:
          summary: "Active store alarms: {{ $value }}"
          command: tiercast store status

      - alert: TiercastKeysFull
        expr: max(tiercast_kv_size_bytes) / max(tiercast_kv_quota_bytes) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The key-value store is using {{ $value | humanizePercentage }} of its quota
          command: tiercast kv usage

      - alert: TiercastGroupInactive
        expr: max by (site, group) (tiercast_group_state{state="no_active"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The standby group {{ $labels.group }} has no active instance
          command: tiercast status

      - alert: TiercastGroupUnprotected
        expr: max by (site, group) (tiercast_group_state{state="unprotected"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No standby of the group {{ $labels.group }} could take over
          command: tiercast status

      - alert: TiercastJobFailed
        expr: max by (site, role) (tiercast_job_failed) == 1
        labels: {severity: warning}
        annotations:
          summary: The last run of the job {{ $labels.role }} did not succeed
          command: tiercast logs {{ $labels.role }}

      # Adjust the two days to your schedules. This rule also covers a branch that stays offline.
      - alert: TiercastJobNotSucceeding
        expr: time() - max by (site, role) (tiercast_job_last_success_timestamp_seconds > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.role }} has had no known success for two days
          command: tiercast jobs {{ $labels.role }}

      - alert: TiercastRequestsWait
        expr: max by (queue) (tiercast_queue_length) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests waiting in the coordinator's {{ $labels.queue }} queue: {{ $value }}"
          command: tiercast audit --since 10m

      # This rule covers every local file system, and keeps firing while the server is offline.
      - alert: TiercastDiskLow
        expr: min by (site, server, mount) (tiercast_low_disk_free_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.mount }} on {{ $labels.server }} is nearly full, with {{ $value | humanize1024 }}B free"
          command: tiercast describe {{ $labels.server }}

      - alert: TiercastDiskFull
        expr: tiercast_server_disk_free_bytes < 1e9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space"
          command: tiercast describe {{ $labels.instance }}
