services:
  web:
    build: .
    restart: always
    command: sh -c "python3 manage.py migrate && exec python3 manage.py runserver --noreload 0.0.0.0:8000"
    init: true
    ports: ["8061:8000"]
    volumes: [".:/app"]
