# Install the directory of this script as /opt/pyswarm, or upgrade it. Containers keep running.

here=$(dirname "$(realpath "$0")")
[ $# -eq 0 ] || fail "$0 takes no arguments."
[ "$(id -u)" -eq 0 ] || fail "installing needs root. Run it again with sudo."
[ "$here" != "$home" ] || fail "$home is where this installs to. Unpack the tarball elsewhere, and run install there."
if dpkg-query --search "$home/bin/pyswarmd" > /dev/null 2>&1; then
  fail "the Debian package is installed. Upgrade with a .deb, or first run apt-get remove pyswarm, which stops containers."
fi
python=$(readlink "$here/bin/python3")
command -v umount > /dev/null || fail "mount is missing. On Debian and Ubuntu: apt-get install mount"
[ -x /bin/bash ] || fail "/bin/bash is missing. Install bash."
[ -x "$python" ] ||
  fail "this tarball is for $python, which is missing. Install it, or use the tarball for this machine's Python."
for library in libnftables.so.1 libseccomp.so.2; do
  "$python" -I -c 'import ctypes, sys; ctypes.CDLL(sys.argv[1])' "$library" 2> /dev/null ||
    fail "$library is missing. On Debian and Ubuntu: apt-get install libnftables1 libseccomp2"
done
"$here/bin/python3" -I -c 'import grpc, uvloop, cryptography.x509' ||
  fail "this tarball does not run here. It needs the CPU architecture it was built on, and the same or a newer glibc."

if [ -e "$home/uninstall" ]; then kind=again; else kind=first; fi
mkdir -p /opt /usr/local/bin /usr/local/lib/systemd/system /etc/pyswarm
rm -rf "$home.new" "$home.old"
cp -a --no-preserve=ownership "$here" "$home.new" || { rm -rf "$home.new"; fail "copying failed; nothing was changed. Free up space in /opt."; }
chmod -R u=rwX,go=rX "$home.new"
sync --file-system "$home.new"
if [ -e "$home" ]; then mv "$home" "$home.old"; fi
mv "$home.new" "$home"
if [ "$kind" = first ]; then replace_source_installation; fi
ln -sf "$home"/bin/pyswarm* /usr/local/bin/
install -m 644 "$home"/share/systemd/*.service /usr/local/lib/systemd/system/
install_apt_config "$home/share/apt.conf"
[ -e "$config" ] || install -m 644 "$home/share/config.toml" "$config"
if [ "$kind" = first ]; then enable_at_boot; fi
restart "$kind"
rm -rf "$home.old"
"$home/bin/pyswarm" --version
