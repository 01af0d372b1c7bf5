FROM registry:5000/python:stable
ENV PYTHONUNBUFFERED=1
RUN mkdir -p /var/spool/jobs && chown nobody /var/spool/jobs
WORKDIR /app
COPY src/ ./
USER nobody
STOPSIGNAL SIGINT
