# Debian 13's rsyslog has no HTTP output. With testing's libcurl, imdocker cannot follow containers that start later.
FROM debian:testing-slim
RUN sed -i 's/^Suites: testing /&trixie /' /etc/apt/sources.list.d/debian.sources \
 && apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates rsyslog-docker rsyslog-http libcurl4t64/trixie
