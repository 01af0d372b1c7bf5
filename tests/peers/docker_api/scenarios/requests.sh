# The API itself, by curl: statuses, types and forms that the commands do not show.
# clients: 20.10
ask GET /_ping
ask GET /v1.99/version | sed 's/is 1\.[45].$/is OURS/'
api GET /nosuch
status GET //containers/json
status GET /containers/json?filters=nonsense
members /version
members /info
members /info .Swarm
status POST "/images/create?fromImage=$I" '' -H 'X-Registry-Auth: nonsense'
members /images/json '.[0]'
members /images/$I/json
status POST "/images/$I/tag?repo=a/b/c&tag=1"
api DELETE /images/a/b/c:1
status POST /containers/create '' -H Content-Type:text/plain -d '{}'
status POST /containers/create '{'
status POST /containers/create '{"Image": 1}'
api POST /containers/create '{"Image": "nosuch"}'
api POST /containers/create '{"Image": "'$I'", "HostConfig": {"AutoRemove": true, "RestartPolicy": {"Name": "always"}}}'
api POST /containers/create?name=/box '{"image": "'$I'", "CMD": ["sh", "-c", "echo hi; exec sleep 1000"], "Env": null, "Unknown": 1, "ExposedPorts": {"80/tcp": {}}}'; jq -c .Warnings body
status POST /containers/create?name=box '{"Image": "'$I'"}'
api GET /containers/box/changes; cat body
status POST /containers/box/start '{"Binds": ["/a:/b"]}'
api POST /containers/box/start
api POST /containers/box/start
members /containers/box/json
members /containers/box/json .HostConfig
members /containers/box/json .Config
members /containers/box/json .NetworkSettings; jq -c .NetworkSettings.Ports body
members /containers/json '.[0]'; jq -c '.[0] | [.Names, .Ports, .Mounts, .Labels, .HostConfig]' body
ask GET '/v1.24/containers/json?all=no&filters={"name":["^box$"],"status":["running"]}' | grep Names
members '/containers/box/stats?stream=0'; jq '.precpu_stats.system_cpu_usage > 0' body
members '/containers/box/stats?stream=0&one-shot=1' .cpu_stats; jq '.precpu_stats.system_cpu_usage > 0' body
api GET /containers/box/logs
eventually hi api GET '/containers/box/logs?stdout=1&tail=-5'
api POST '/containers/box/attach?logs=1&stdout=1'
api POST /containers/box/exec '{"Cmd": []}'
status POST /containers/box/exec '{"Cmd": ["sh", "-c", "echo said; exit 3"], "AttachStdout": true}'; id=$(jq -r .Id body)
api GET /exec/$id/json
api POST /exec/$id/start '{}'
api GET /exec/$id/json | grep -E 'Exit|Running'
api POST /exec/$id/start '{}' | grep -o 'has already run'
api GET /exec/nosuch/json
api GET '/containers/box/archive?path=/bin/sh' '' -D head | sed -n 1p; sed -n 's/^X-Docker-Container-Path-Stat: //ip' head | base64 -di | flat
api GET '/containers/box/archive?path=/nosuch'
status GET /containers/box/archive
api POST '/containers/box/resize?h=30&w=100'
api POST /containers/box/update '{"CpuShares": 512}'; cat body
status DELETE /containers/box
status DELETE /containers/box?link=1
status GET /containers/box/checkpoints
api POST /containers/box/pause; status POST /containers/box/pause; api POST /containers/box/unpause
api POST /containers/box/restart?t=0
api POST /containers/box/stop?t=0; api POST /containers/box/stop
api POST /containers/box/wait
status POST /containers/box/kill
status POST /containers/box/exec '{"Cmd": ["true"]}'
api POST /containers/box/rename?name=other
status POST '/commit?container=other&repo=kept'
status DELETE /images/$(docker images -q $I)
members /system/df
api POST /containers/prune | grep -v Space
api GET /volumes; jq -c . body
api POST /volumes/create '{}' | cut -d= -f1
api POST /volumes/create '{"Name": "data"}' | sed -n 1p; api DELETE /volumes/data; status DELETE /volumes/data
api POST /volumes/prune
api POST /networks/create '{"Name": "net", "CheckDuplicate": true}'
api POST /networks/create '{"Name": "net", "CheckDuplicate": true}'
members /networks/net
status DELETE /networks/host
api POST /networks/prune
api GET /swarm
api POST /swarm/leave
api POST /swarm/init '{"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}'
members /swarm; members /swarm .Spec
members /nodes '.[0].Description'
api POST /secrets/create '{"Name": "word", "Data": "aHVzaA=="}'
api POST /services/create '{"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "'$I'"}}, "Mode": {"Replicated": {"Replicas": 0}}}'
api POST '/services/web/update?version=1' '{"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "'$I'"}}, "Mode": {"Replicated": {"Replicas": 0}}}'
status POST /services/web/update '{}'
api GET '/services?status=true' | grep -c ServiceStatus; jq -c '.[0].ServiceStatus' body
api GET /tasks/nosuch
api DELETE /services/web; api DELETE /secrets/word
api POST /swarm/leave?force=1
