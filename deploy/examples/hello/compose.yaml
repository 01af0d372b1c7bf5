# The project of the tutorial. In this folder, on a lab: pyswarm up
services:
  web:
    build: .
    ports: ["8081:80"]
    volumes: ["./public:/www:ro"]
    init: true
    deploy:
      replicas: 3
