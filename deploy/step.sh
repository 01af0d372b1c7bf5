#!/usr/bin/env bash
# Run one step of an installation. It takes one line of stderr, which on a terminal counts the seconds.
# The command's output is shown only if it fails.
#
#     deploy/step.sh TITLE COMMAND [ARGUMENT...]

title=$1
shift
log=$(mktemp) || exit
exec 3> "$log" 4< "$log"
rm "$log"

count_seconds() {
  # `read` waits for a second, or until the step closes the pipe.
  while printf '\r%s ... %d s' "$title" $SECONDS; read -r -t 1; [ $? -gt 128 ]; do :; done
}

# The terminal signals the command too. Wait for it, because it may have to finish first.
is_interrupted=false
trap 'is_interrupted=true' INT HUP

if [ -t 2 ]; then
  exec 5> >(count_seconds >&2)
  counter=$!
  "$@" >&3 2>&3 5>&-
  status=$?
  exec 5>&-
  wait $counter
  printf '\r%s ... ' "$title" >&2
else
  printf '%s ... ' "$title" >&2
  "$@" >&3 2>&3
  status=$?
fi

if $is_interrupted; then
  echo interrupted >&2
  exit 130
elif [ $status -ne 0 ]; then
  echo "failed after $SECONDS s:" >&2
  cat <&4 >&2
  exit $status
fi
echo "done ($SECONDS s)" >&2
