# What scenarios are written with. $I is the image: busybox, in the lab's registry.
set -o pipefail

# A client that hangs costs one command. `run` hands SIGTERM on to its container, hence KILL.
once() { timeout --foreground -s KILL 60 docker "$@"; }
# These read an object and write it back, and the cluster itself may change it in between.
docker() {
  [[ "$1 $2" =~ ^(node|swarm|service)\ (update|demote|scale|rollback)$ ]] || { once "$@"; return; }
  local status
  while once "$@" >tried.out 2>tried.err; status=$?; grep -q 'out of sequence' tried.err; do :; done
  cat tried.out; cat tried.err >&2; return $status
}
compose() { timeout --foreground -s KILL 90 docker-compose --progress quiet "$@" 2>said; local status=$?; grep -v obsolete said >&2; return $status; }
quietly() { "$@" >/dev/null; }

# JSON as sorted lines of `path=value`, without what is zero or empty: versions of the API differ in those.
flat() {
  jq -r 'tostream | select(length == 2 and (.[1] | IN(null, "", 0, false, []) | not) and (.[1] != {} or (.[0][-1] | tostring | contains("/"))))
    | "\(.[0] | map(tostring) | join("."))=\(.[1])"' | LC_ALL=C sort
}
# show 'JQ FILTER' ARGUMENTS OF `docker`: a part of the first object that an inspect prints.
show() { docker "${@:2}" | jq ".[0] | $1" | flat; }

# eventually TEXT COMMAND…: repeat it until its output has the text, for $PATIENCE seconds at most, and print that output.
eventually() {
  local said end=$((SECONDS + ${PATIENCE:-40}))
  until said=$("${@:2}" 2>&1); [[ $said == *"$1"* ]] || ((SECONDS > end)); do sleep 0.1; done
  echo "$said"
  [[ $said == *"$1"* ]] || echo "waited in vain"
}
fetch() { busybox wget -q -O - "$@"; }
state() { docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' "$@"; }
now() { date +%s.%N; }

# terminal 'AWAITED>TYPED'… -- COMMAND…
terminal() { timeout -s KILL 60 "$PYTHON" terminal.py "$@"; }

# A first process that ends at once on SIGTERM.
IDLE=(sh -c 'trap "exit 0" TERM; sleep 1000 & wait')

# ask METHOD PATH [JSON [OPTIONS OF curl]]: the status and the type, then the body, flat if it is JSON.
ask() {
  local to=(--unix-socket "${DOCKER_HOST#unix://}" "http://docker$2") tls=$DOCKER_CERT_PATH
  [ -z "$tls" ] || to=(--cacert $tls/ca.pem --cert $tls/cert.pem --key $tls/key.pem "https://${DOCKER_HOST#tcp://}$2")
  : >body
  curl -sg --max-time 60 --path-as-is -X "$1" ${3:+-H Content-Type:application/json -d "$3"} -o body \
    -w '%{http_code} %{content_type}\n' "${to[@]}" "${@:4}"
  flat <body 2>/dev/null || cat -v body
}
# api METHOD PATH …: the same in the newest version that both sides have.
api() { ask "$1" "/v1.41$2" "${@:3}"; }
status() { api "$@" | sed -n 1p; }
# members PATH [JQ FILTER]: what the answer's members are called.
members() { quietly api GET "$1"; jq -r "${2:-.} | keys[]" body; }
