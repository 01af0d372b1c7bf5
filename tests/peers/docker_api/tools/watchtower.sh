# Replays an update by Watchtower 1.7.1 (containrrr/watchtower: pkg/container/client.go and container.go,
# pkg/registry/digest/digest.go). It uses API 1.25, and creates the new container from the old one's inspection.
V=1.25; release tower first && quietly docker network create tower-front && quietly docker network create tower-back
quietly docker run -dq --name tower --network tower-front --network-alias site -p 8103:80 -v tower:/data -e OWN=kept -l tower --restart unless-stopped --health-cmd true $R/tower:1 && docker network connect --alias backend tower-back tower && docker exec tower touch /data/kept
id=$(call GET "/containers/json?$(filters status running)" | jq -r '.[] | select(.Names == ["/tower"]) | .Id'); old=$(call GET /containers/$id/json) && old_image=$(call GET /images/$(jq -r .Image <<<$old)/json)
compare() { if jq -r '.RepoDigests[]' <<<$old_image | grep -qF @$(skopeo inspect --tls-verify=false -f '{{.Digest}}' docker://$(jq -r .Config.Image <<<$old)); then echo current; else echo stale; fi; }
compare
release tower second && compare
quietly call POST "/images/create?fromImage=$R/tower&tag=1" && call GET /images/$R/tower:1/json | jq --argjson old "$old" '.Id != $old.Image'
# A lifecycle hook. Watchtower starts the exec twice, and both requests must succeed.
hook=$(call POST /containers/$id/exec '{"Tty": true, "Cmd": ["sh", "-c", "echo once >>/data/hook; exit 75"]}' | jq -r .Id); for _ in attach start; do quietly call POST /exec/$hook/start '{"Tty": true}'; done; eventually 75 eval 'call GET /exec/$hook/json | jq .ExitCode'
call POST "/containers/$id/kill?signal=SIGTERM" && eventually false eval 'call GET /containers/$id/json | jq .State.Running' && call DELETE "/containers/$id?force=1"
endpoints=$(jq -c '.Id[:12] as $short | .NetworkSettings.Networks | map_values(.Aliases -= [$short] | del(.DNSNames, .GwPriority))' <<<$old)
config=$(jq -c --argjson image "$old_image" '.Config + {HostConfig} | .Env -= $image.Config.Env | .Entrypoint = null | .Cmd = null' <<<$old)
new=$(call POST '/containers/create?name=/tower' "$(jq -c --argjson all "$endpoints" '.NetworkingConfig.EndpointsConfig = ($all | {"tower-back"})' <<<$config)" | jq -r .Id)
call POST /networks/tower-back/disconnect "{\"Container\": \"$new\", \"Force\": true}"
for name in tower-back tower-front; do call POST /networks/$name/connect "$(jq -c --arg id $new "{Container: \$id, EndpointConfig: .[\"$name\"]}" <<<$endpoints)"; done
call POST /containers/$new/start && eventually second fetch http://127.0.0.1:8103
docker exec tower sh -c 'echo $OWN $RELEASE; ls /data; cat /data/hook'; docker inspect -f '{{.HostConfig.RestartPolicy.Name}} {{.Config.Healthcheck.Test}}' tower
docker run --rm --network tower-front $I wget -qO- site; docker run --rm --network tower-back $I wget -qO- backend
call DELETE "/images/$(jq -r .Image <<<$old)?force=1" | jq --argjson old "$old" 'any(.Deleted == $old.Image)'
docker rm -f tower
