# Central logs with rsyslog. A shipper on each server sends the output of all roles to a collector at the head office,
# and keeps up to 1 GiB on its disk while the line is down. The servers need the packages rsyslog and rsyslog-relp.
# Shippers and collector accept each other only with a certificate that they all share.
#
#   openssl req -x509 -newkey rsa:3072 -nodes -days 3650 -subj /CN=logs -keyout logs.key -out logs.crt
#   tiercast secret put logs/key --from-file logs.key
#   tiercast secret put logs/certificate --from-file logs.crt
#   tiercast apply central-logs.yaml
schema: tiercast/2
sites:
  central:
    servers:
      c1: {address: 10.0.0.11, roles: [coordinator, collector]}
  north:
    servers:
      n1: {address: 10.2.0.21}

roles:
  shipper:
    like: rsyslog
    run_on: all
    params:
      files:
        rsyslog.conf: |
          global(workDirectory="{state}" maxMessageSize="64k")
          module(load="imfile" mode="polling" pollingInterval="2")
          module(load="omrelp" tls.tlslib="openssl")
          input(type="imfile" file="{state}/../../logs/*.log" tag="-" addMetadata="on" persistStateInterval="10")
          set $.role = re_extract($!metadata!filename, "([^/]*)[.]log\$", 0, 1, "unknown");
          template(name="line" type="string" string="<14>1 %timegenerated:::date-rfc3339% {server} %$.role% - - - %msg%")
          action(type="omrelp" target="{address:collector}" port="2514" template="line" action.resumeRetryCount="-1"
            action.resumeInterval="5" action.resumeIntervalMax="30" timeout="30" windowSize="16"
            tls="on" tls.authMode="name" tls.permittedPeer="logs"
            tls.caCert="{secret:certificate}" tls.myCert="{secret:certificate}" tls.myPrivKey="{secret:key}"
            queue.type="disk" queue.filename="buffer" queue.maxDiskSpace="1g" queue.size="10000000"
            queue.checkpointInterval="1" queue.syncQueueFiles="on")
  collector:
    like: rsyslog
    params:
      stateful: true
      files:
        rsyslog.conf: |
          global(workDirectory="{state}" maxMessageSize="64k")
          module(load="imrelp" tls.tlslib="openssl")
          input(type="imrelp" address="{address}" port="2514" ruleset="store"
            tls="on" tls.authMode="name" tls.permittedPeer="logs"
            tls.caCert="{secret:certificate}" tls.myCert="{secret:certificate}" tls.myPrivKey="{secret:key}")
          template(name="file" type="string"
            string="{state}/received/%hostname:::secpath-replace%/%app-name:::secpath-replace%.log")
          template(name="line" type="string" string="%timereported:::date-rfc3339% %msg%\n")
          ruleset(name="store") { action(type="omfile" dynaFile="file" template="line" dynaFileCacheSize="500") }

templates:
  rsyslog:
    type: process
    params:
      user: root   # only root can read the logs of all roles
      command: [rsyslogd, -n, -i, NONE, -f, "{files}/rsyslog.conf"]
      check: [rsyslogd, -N1, -f, "{files}/rsyslog.conf"]
      ready: {notify: true}
      secrets: {key: {from: logs/key}, certificate: {from: logs/certificate}}
