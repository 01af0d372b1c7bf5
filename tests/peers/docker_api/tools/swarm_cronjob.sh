# Replays swarm-cronjob 1.16.0 (crazy-max/swarm-cronjob: internal/app/app.go, internal/worker/worker.go, internal/docker/).
# short: no
negotiate 1.54; quietly call GET /version
$CURL -sgN "http://docker/v$V/events?since=$(now)&$(filters type service)" >cronjob.events & events=$!
# The job waits for a file, so that the scenario decides when a run ends.
mkdir gate; docker service create -d --name nightly --replicas 0 --restart-condition none -l swarm.cronjob.enable=true -l 'swarm.cronjob.schedule=* * * * *' -l swarm.cronjob.skip-running=true --mount type=bind,src=$PWD/gate,dst=/gate $I sh -c 'until [ -e /gate/open ]; do sleep 0.1; done; echo ran >>/gate/runs'
eventually nightly jq -r 'select(.Action == "create") | .Actor.Attributes.name' cronjob.events
call GET "/services?$(filters label swarm.cronjob.enable swarm.cronjob.schedule)" | jq -r '.[].Spec.Name'
# With skip-running, a run is skipped while any task runs or has a desired state other than shutdown.
load() { service=$(call GET "/services?$(filters name nightly)" | jq -c '.[0]') && id=$(jq -r .ID <<<$service) && quietly call GET /nodes && call GET "/tasks?$(filters service $id)" | jq -r '"running \(map(select(.Status.State == "running")) | length), busy \(map(select(.DesiredState != "shutdown")) | length)"'; }
update() { quietly load && call POST "/services/$id/update?version=$(jq .Version.Index <<<$service)$2" "$(jq -c ".Version.Index as \$index | .Spec | .TaskTemplate.ForceUpdate = \$index | $1" <<<$service)" | jq -c '.Warnings // []'; }
start() { update ".Mode.Replicated.Replicas = $1 | del(.Labels[\"swarm.cronjob.scaledown\"])" '&registryAuthFrom=spec'; }
finish() { touch gate/open; eventually 'running 0, busy 0' load; rm gate/open; wc -l <gate/runs; }
settled() { quietly eventually settled docker service inspect nightly -f '{{if and .UpdateStatus (eq .UpdateStatus.State "updating")}}{{else}}settled{{end}}'; }
load
start 1 && eventually 'running 1, busy 1' load
for node in $(call GET "/tasks?$(filters service nightly)" | jq -r '.[].NodeID'); do call GET /nodes/$node | jq -r .Description.Hostname; done
finish
start 1 && eventually 'running 1, busy 1' load
finish
# A job with several replicas is scaled to 0 first.
settled; update '.Mode.Replicated.Replicas = 0 | .Labels["swarm.cronjob.scaledown"] = "true"' && settled && start 2 && eventually 'running 2, busy 2' load
finish
docker service rm nightly && eventually nightly jq -r 'select(.Action == "remove") | .Actor.Attributes.name' cronjob.events; kill $events
