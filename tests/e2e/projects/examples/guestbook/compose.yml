services:
  site:
    build:
      context: .
      args:
        UID: 1000
    restart: unless-stopped
    init: true
    ports:
      - "8030:8000"
    volumes:
      - ./data:/data
      - ./templates:/app/templates

  export:
    image: registry:5000/sqlite:stable
    command: httpd -f -p 8080 -h /www
    user: "1000:1000"
    restart: unless-stopped
    init: true
    read_only: true
    tmpfs: /tmp
    ports:
      - "8031:8080"
    volumes:
      - ./data:/var/lib/guestbook
      - ./export.sh:/www/cgi-bin/entries.csv:ro
