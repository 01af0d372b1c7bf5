# Make the virtual environment in $home the machine's node. `link.py` has prepared the directory $linked.

if [ -L /usr/local/bin/pyswarmd ]; then time=again; else time=first; fi
mkdir -p /usr/local/bin /etc/systemd/system
ln -sf "$linked"/bin/pyswarm* /usr/local/bin/
for unit in $units; do
  # A link to /dev/null is the administrator's mask.
  [ "$(readlink "/etc/systemd/system/$unit")" = /dev/null ] || install -m 644 "$linked/systemd/$unit" /etc/systemd/system/
done
install_apt_config "$linked/apt.conf"
if [ "$time" = first ]; then enable_at_boot; fi
restart "$time"
/usr/local/bin/pyswarm --version
