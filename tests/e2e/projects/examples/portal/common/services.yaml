services:
  base:
    restart: unless-stopped
    security_opt: [no-new-privileges:true]
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}

  python:
    extends: base
    env_file: python.env
    cap_drop: [ALL]
    stop_signal: SIGINT
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1:8000/version
      interval: 3s
      start_period: 30s
