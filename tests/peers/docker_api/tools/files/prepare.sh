# Makes the tools' host look like an installed node of a cluster. All of these mounts are the host's own.
root=$(docker info -f '{{.DockerRootDir}}')
ln -s "$(realpath docker.sock)" /run/docker.sock
# A node has no /var/lib/docker, whatever this machine has. dockerd's data is there, as on an ordinary host.
mount --no-mtab -t tmpfs lib /var/lib
if [ -e /run/docker.pid ]; then mkdir /var/lib/docker && mount --no-mtab --rbind "$root" /var/lib/docker; fi
quietly docker pull $I
quietly docker swarm init --advertise-addr 10.77.1.1
