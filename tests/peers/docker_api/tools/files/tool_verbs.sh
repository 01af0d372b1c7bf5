# What the scenarios of tools/ add to verbs.sh. $CLIENTS has the installed programs.

# No tool may read or write this machine's home directory.
export HOME=$PWD/home; mkdir -p $HOME
R=${I%/*}

# dockerd's routing mesh and virtual IPs need IPVS, which the kernel may lack, so recordings do without them.
if [ -e /run/docker.pid ]; then export PUBLISH_MODE=host ENDPOINT_MODE=dnsrr; else export PUBLISH_MODE=ingress ENDPOINT_MODE=vip; fi

# logged COMMAND…: show its standard error only if it fails.
logged() { timeout -s KILL 300 "$@" 2>logged.err || { local status=$?; tail -n 40 logged.err >&2; return $status; }; }

# release NAME TEXT: push a new $R/NAME:1, whose web server answers TEXT. It is copied from another repository with
# skopeo, so that the node learns of it only by asking the registry.
release() {
  printf '%s\n' "FROM $I" "RUN mkdir /www && echo $2 >/www/index.html" 'EXPOSE 80' "ENV RELEASE=$2" \
    "CMD trap 'exit 0' TERM; httpd -h /www; sleep 1000 & wait" | quietly docker build -q -t $R/built:1 - 2>logged.err &&
    quietly docker push $R/built:1 && quietly docker rmi $R/built:1 &&
    skopeo --insecure-policy copy -q --{src,dest}-tls-verify=false docker://$R/built:1 docker://$R/$1:1
}

# with_curl TAG FOLDER: build FOLDER, whose Dockerfile adds this machine's curl.
with_curl() {
  tar chf $2/curl.tar /usr/bin/curl $(ldd /usr/bin/curl | grep -o '/[^ ]*') 2>/dev/null
  quietly logged docker build -q -t $1 $2
}

# The folders that a container must mount to run the Python programs of $CLIENTS/pypi.
python_folders() { ls -d /usr /lib /lib64 $CLIENTS/pypi "$($PYTHON -c 'import sys; print(sys.base_prefix)')" 2>/dev/null | sort -u; }

# negotiate VERSION: what Docker's Go client does before its first request, if VERSION is the newest that it knows.
negotiate() {
  V=$({ echo $1; $CURL -sI http://docker/_ping | tr -d '\r' | sed -n 's/^api-version: //Ip'; } | sort -V | head -n 1)
}
# call METHOD PATH [JSON]: a request in the version $V, sent with $CURL. Prints the body, and fails unless it succeeds.
CURL="curl --unix-socket /var/run/docker.sock"
call() {
  local body
  body=$($CURL -sg --fail-with-body --max-time 60 -X $1 ${3:+-H Content-Type:application/json -d "$3"} "http://docker/v$V$2") ||
    { echo "$1 $2: $body" >&2; return 1; }
  [ -z "$body" ] || echo "$body"
}
# filters KEY VALUE…: the query parameter, as the Go client encodes it.
filters() { jq -rn --arg key $1 '"filters=" + ({($key): ($ARGS.positional | map({(.): true}) | add)} | tojson | @uri)' --args "${@:2}"; }
