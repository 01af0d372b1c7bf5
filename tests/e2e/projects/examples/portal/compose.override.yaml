services:
  gateway:
    ports:
      - target: 80
        published: "8050"
