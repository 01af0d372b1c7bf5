services:
  db:
    image: registry:5000/redis:lab
    volumes: ["./data:/data"]
    deploy:
      placement:
        constraints: [node.role == manager]  # later steps stop the workers
