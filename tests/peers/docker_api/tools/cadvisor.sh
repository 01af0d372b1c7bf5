# Replays the start of cAdvisor 0.60.5 (google/cadvisor: README.md, container/docker/factory.go, docker.go, handler.go).
# short: no
negotiate 1.54
id=$(docker run -d --name cadvisor -v /:/rootfs:ro -v /var/run:/var/run:ro -v /sys:/sys:ro -v /var/lib/docker/:/var/lib/docker:ro $I "${IDLE[@]}" 2>logged.err) && docker exec cadvisor ls -d /var/lib/docker/volumes /sys/fs/cgroup
call GET /info >info.json && jq -r .Driver info.json
call GET /containers/$id/json | jq '.State.Running, .State.Pid > 0, .Name'
# To name a cgroup after its container, it needs a version with exactly one X.Y.Z, the id in the cgroup's name, and a
# file of dockerd's storage driver. differences.py lists what a node lacks.
echo version triples: $(jq -r .ServerVersion info.json | grep -oE '[0-9]+\.[0-9]+\.[0-9]+' | wc -l)
echo id in the cgroup: $(grep -q $id /proc/$(docker inspect -f '{{.State.Pid}}' cadvisor)/cgroup && echo yes || echo no)
echo layer files: $(docker exec cadvisor ls /rootfs$(jq -r '"\(.DockerRootDir)/image/\(.Driver)"' info.json)/layerdb/mounts/$id/mount-id 2>/dev/null | wc -l)
docker rm -f cadvisor
