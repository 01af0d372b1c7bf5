# LINES: print the end of each log that shows how the node started and runs.
if [ -z "$root" ] && [ -d /run/systemd/system ]; then
  echo "==> journal <=="
  journalctl --quiet --no-pager --lines "$1" --unit 'pyswarm*' || true
fi
for file in "$root"/var/log/cloud-init-output.log "$root"/var/log/pyswarm/*.log; do
  if [ -s "$file" ]; then
    echo "==> ${file#"$root"} <=="
    tail -n "$1" "$file"
  fi
done
