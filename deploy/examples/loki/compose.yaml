# Sends the output of all containers to Loki. In this folder: LOKI_URL=http://loki.example:3100 pyswarm up
name: logs
services:
  collector:
    build: .
    # rsyslog stores no position, so it sends the last hour again when it starts.
    command:
      - sh
      - -c
      - LOG_OPTIONS="stdout=1&stderr=1&follow=1&timestamps=1&since=$$(($$(date +%s) - 3600))" exec rsyslogd -n -iNONE
    environment:
      LOKI_URL: ${LOKI_URL:?set it to Loki's address, such as http://loki.example:3100}
      NODE: "{{.Node.Hostname}}"
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    configs: [{source: rsyslog, target: /etc/rsyslog.conf}]
    restart: always
    deploy:
      mode: global
configs:
  rsyslog: {file: rsyslog.conf}
