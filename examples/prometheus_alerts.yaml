# Prometheus alerting rules. Each `command` annotation shows how to investigate. Adjust the thresholds to your needs.
groups:
  - name: tiercast
    rules:
      # The open problems: failed programs and jobs, offline sites, standby groups, rollouts, disks, clocks, certificates,
      # tokens, backups and the store. While no coordinator is measured, the last known problems stay open.
      - record: tiercast:problem_level
        expr: >-
          max by (id, kind, site, server, role, application) (tiercast_problem_level)
          or (tiercast:problem_level unless on () tiercast_system_up == 1)

      # A critical alert keeps firing until its problem ends, even if the problem becomes a warning.
      - alert: TiercastProblem
        expr: >-
          tiercast:problem_level == 2
          or (tiercast:problem_level == 1 and on (id) ALERTS{alertname="TiercastProblem", severity="critical", alertstate="firing"})
        for: 5m
        labels: {severity: critical}
        annotations: &problem
          summary: >-
            {{ with $labels.site }}{{ . }}: {{ end }}{{ with printf "tiercast_problem{id=%q}" $labels.id | query }}{{ . | first | label "summary" }}{{ else }}{{ $labels.id }}{{ end }}
          command: >-
            {{ with printf "tiercast_problem{id=%q}" $labels.id | query }}{{ . | first | label "command" }}{{ else }}tiercast status{{ end }}

      # A warning keeps firing until the critical alert replaces it.
      - alert: TiercastProblem
        expr: >-
          tiercast:problem_level >= 1
          unless on (id) ALERTS{alertname="TiercastProblem", severity="critical", alertstate="firing"}
        for: 5m
        labels: {severity: warning}
        annotations: *problem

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

      - alert: TiercastCoordinatorChanges
        expr: max(changes(tiercast_mic_term[30m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The coordinator failed over {{ $value }} times in 30 minutes
          command: tiercast store status

      - alert: TiercastRoleRestarts
        expr: increase(tiercast_role_restarts_total{reason=~"crash|probe|lost"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.role }} on {{ $labels.instance }} was restarted {{ $value | humanize }} times in 15 minutes"
          command: tiercast logs {{ $labels.role }} --previous

      # Adjust the two days to your schedules. This rule also covers a branch that stays offline.
      - alert: TiercastJobNotSucceeding
        expr: time() - max by (site, role) (tiercast_job_last_success_timestamp_seconds > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.role }} has had no known success for two days
          command: tiercast jobs {{ $labels.role }}

      # A token that lasts less than a week opens no problem. This rule covers such a token while a program uses it.
      - alert: TiercastTokenExpires
        expr: >-
          max by (id, account) (tiercast_token_end_timestamp_seconds{kind="api"}) - time() < 3600
          and on (id) time() - tiercast_token_last_use_timestamp_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: The token {{ $labels.id }} of {{ $labels.account }} is in use and expires within an hour
          command: tiercast admin token renew {{ $labels.id }}
