# The shape of Portainer's standard stack. Both images are a stand-in with curl, and with a web server that serves the
# agent's /var/lib/docker/volumes and the server's /data.
services:
  agent:
    image: registry:5000/portainer:1
    volumes: ["/var/run/docker.sock:/var/run/docker.sock", "/var/lib/docker/volumes:/var/lib/docker/volumes"]
    networks: [agent_network]
    deploy:
      mode: global
      placement: {constraints: [node.platform.os == linux]}
  portainer:
    image: registry:5000/portainer:1
    ports: [{published: 9000, target: 9000, mode: "${PUBLISH_MODE}"}]
    volumes: ["portainer_data:/data"]
    networks: [agent_network]
    deploy:
      placement: {constraints: [node.role == manager]}
networks:
  agent_network: {driver: overlay, attachable: true}
volumes:
  portainer_data:
