services:
  store:
    image: registry:5000/redis:stable
    command: sh -c 'exec redis-server --appendonly yes --appendfsync always --requirepass "$$(cat /run/secrets/store_password)"'
    restart: unless-stopped
    secrets: [store_password]
    volumes:
      - ./state:/data

secrets:
  store_password:
    file: ./password.txt
