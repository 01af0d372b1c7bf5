#!/usr/bin/env bash
# The Makefile's shell under sudo: run a command, and then give root's files in these folders to the clone's owner,
# also after a failure or Ctrl-C. The owner can then run make without sudo, and delete the clone.
#
#     deploy/sudo-shell.sh FOLDER... -c COMMAND

trap : INT HUP # the terminal signals the command too; wait for it
bash -c "${!#}"
status=$?

trap '' INT HUP
for folder in "${@:1:$#-2}" *.egg-info; do
  [ ! -e "$folder" ] || chown -hR --from=0 --reference=. "$folder"
done
exit $status
