{{- $names := list }}
{{- range until (int .Values.members) }}
  {{- $names = append $names (printf "%s-%d.%s-members.%s.svc" $.Release.Name . $.Release.Name $.Release.Namespace) }}
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tiercast.selector" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ .Release.Name }}-members
  podManagementPolicy: Parallel  # no member becomes ready alone
  minReadySeconds: 10  # clients reconnect before the next member restarts
  selector:
    matchLabels:
      {{- include "tiercast.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tiercast.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "tiercast.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-member
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 120
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tiercast.selector" . | nindent 20 }}
      containers:
        - name: tiercast
          {{- include "tiercast.container" . | nindent 10 }}
          env:
            - {name: TIERCAST_MEMBERS, value: {{ join "," $names | quote }}}
            - {name: TIERCAST_MEMBERS_SECRET_FILE, value: /etc/tiercast/members}
            - {name: TIERCAST_CLUSTER_ADDRESS, value: {{ .Release.Name }}.{{ .Release.Namespace }}.svc}
            - {name: TIERCAST_CHART_SETTINGS, value: {{ .Release.Namespace }}/{{ .Release.Name }}-settings}
          ports:
            - {name: https, containerPort: 8443}
            - {name: direct, containerPort: 7401}
            - {name: etcd, containerPort: 2379}
          startupProbe:  # a member with an empty volume waits for the others without a limit
            exec: {command: [tiercast, server, status]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1000000
          livenessProbe:  # asks only this member's server agent, so a lost quorum restarts nothing
            exec: {command: [tiercast, server, status]}
            periodSeconds: 30
            timeoutSeconds: 30  # a starved node is slow, and a restart would not help
            failureThreshold: 4
          readinessProbe:
            exec: {command: [tiercast, store, ready]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tiercast}
            - {name: secret, mountPath: /etc/tiercast, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default .Release.Name | quote }}, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- if ne (int .Values.members) 3 }}
        # This template cannot change, so Kubernetes rejects another number of members even without Helm.
        annotations: {tiercast/members: {{ quote .Values.members }}}
        {{- end }}
      spec:
        {{- include "tiercast.claim" .Values.storage | nindent 8 }}
