# Replays a round of Shepherd 1.8.1 (containrrr/shepherd, the file `shepherd`) with the commands that it runs.
# short: no
# Its image has Docker 28's command. That of Docker 29.5 does not resolve the tag of `service update --image`.
PATH=$CLIENTS/28/bin:$PATH
image_of() { docker service inspect $1 -f "{{.$2.TaskTemplate.ContainerSpec.Image}}"; }
look_up() { name=$(docker service ls --quiet --filter label=shepherd --format '{{.Name}}') && tag=$(image_of $name Spec | cut -d@ -f1) && docker service inspect $name -f '{{index .Spec.Labels "shepherd.auth.config"}}' && quietly docker manifest inspect --insecure $tag && docker service ls -f name=$name | awk 'NR == 2 { print $4 }'; }
round() { look_up && quietly docker service update $name --detach=false --image=$tag && before=$(image_of $name PreviousSpec) && after=$(image_of $name Spec) && if [ $before = $after ]; then echo unchanged; else echo updated; fi; }
running() { docker service ps -q -f desired-state=running flock; }
page() { docker exec $(docker ps -qf name=flock) wget -qO- 127.0.0.1; }
expr "$(docker version -f '{{.Server.Version}}')" '>=' 17.05
release flock first && quietly docker service create -q --name flock --label shepherd --update-monitor 1s $R/flock:1 && task=$(running)
# A service that was never updated, and then a round in which nothing has changed.
round
round
[ $task = $(running) ] && page
# A new image is announced once.
release flock second && round
[ $task != $(running) ] && task=$(running) && page
round
[ $task = $(running) ] && docker service rm flock
