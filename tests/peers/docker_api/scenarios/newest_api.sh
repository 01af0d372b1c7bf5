# What the API's versions 1.45 to 1.52 added. Debian's dockerd is older, so the expected answers are pyswarm's own.
# recorded on: pyswarm
# clients: 29
docker version -f '{{.Client.APIVersion}} {{.Server.APIVersion}}'; docker info -f '{{.FirewallBackend.Driver}}'
quietly docker pull $I; ARCH=$(docker version -f '{{.Server.Arch}}')
from=$(now); printf 'FROM %s\nRUN mkdir /site && echo page >/site/index\n' $I | quietly docker build -q -t 127.0.0.1:1/files:1 - 2>/dev/null; docker events --since $from --until $(now) -f type=image --format '{{.Action}}'
quietly docker network create --subnet 192.168.77.0/28 net; quietly docker run -d --name one --network net --network-alias www --annotation a=b --health-cmd true --health-interval 100ms --mount type=image,source=127.0.0.1:1/files:1,target=/srv,image-subpath=site $I "${IDLE[@]}"
docker exec one sh -c 'cat /srv/index; touch /srv/new'
quietly docker restart one; docker exec one cat /srv/index; show '.Mounts' inspect one
docker rmi 127.0.0.1:1/files:1
docker run --rm --mount type=image,source=127.0.0.1:1/nosuch,target=/srv $I true
docker run --rm -v data:/data $I sh -c 'mkdir /data/sub; echo in >/data/sub/file'; docker run --rm --mount source=data,target=/data,volume-subpath=sub $I cat /data/file
docker image ls --tree | sed -E "s/[0-9.]+[kM]B/SIZE/; s/$ARCH/ARCH/"
docker image inspect --platform linux/$ARCH -f '{{.Os}}' $I; docker image history -q --platform linux/$ARCH $I | wc -l; docker save --platform linux/$ARCH $I | tar -t | grep -c '^manifest.json'
docker rmi -f --platform linux/s390x $I 2>&1 | sed "s/$ARCH/ARCH/"; docker image ls -q $I
docker save $I | docker load --platform linux/$ARCH
eventually healthy docker ps --format '{{.Names}} {{.HealthStatus}}'; show '.NetworkSettings.Networks.net | {Aliases, DNSNames}' inspect one
show .Status network inspect net
docker run --rm --network name=net,gw-priority=5 $I true; docker network connect --gw-priority 5 bridge one
docker system df --format '{{.Type}} {{.TotalCount}} {{.Active}}' | head -3; docker system df -v | grep -c '^data '
docker stats --no-stream --format '{{.Name}}' one
quietly docker swarm init --advertise-addr 10.77.1.1; quietly docker service create -q --name web --oom-score-adj 300 --limit-memory 64m --memory-swap 32m --memory-swappiness 10 --stop-grace-period 0s --update-monitor 1s $I sleep 1000
docker exec $(docker ps -qf name=web) cat /proc/1/oom_score_adj; show .Spec.TaskTemplate.Resources service inspect web
task=$(docker service ps -q web); quietly docker service update -q --label-add a=b web; DOCKER_API_VERSION=1.45 quietly docker service update -q --label-add c=d web; [ "$task" = "$(docker service ps -q web)" ]
quietly docker service update -q --oom-score-adj 400 web; quietly docker service update -q web; docker service inspect -f '{{.PreviousSpec.TaskTemplate.ContainerSpec.OomScoreAdj}}' web
for _ in 1 2; do docker service rollback -d web; docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.OomScoreAdj}}' web; done
# Compose must not recreate containers when the API's version changes under it, as in an upgrade.
printf 'services: {app: {image: "%s", command: sleep 1000, stop_grace_period: 0s}}' $I >same.yaml; DOCKER_API_VERSION=1.44 compose -p same -f same.yaml up -d; before=$(docker ps -qf name=same); compose -p same -f same.yaml up -d; [ "$before" = "$(docker ps -qf name=same)" ]
