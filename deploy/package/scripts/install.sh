# Install the directory of this script as /opt/pyswarm, or upgrade it. Containers keep running.

here=$(dirname "$(realpath "$0")")

# The arguments: what is missing, its package for apt, and its package for dnf.
fail_for_missing() {
  if command -v apt-get > /dev/null; then fail "$1 is missing. Run: apt-get install $2"; fi
  if command -v dnf > /dev/null; then fail "$1 is missing. Run: dnf install $3"; fi
  fail "$1 is missing. Install the package that has it, which may be named $3."
}
require_program() { command -v "$1" > /dev/null || fail_for_missing "$@"; }
require_library() { "$here/bin/python3" -I -c "import ctypes; ctypes.CDLL('$1')" 2> /dev/null || fail_for_missing "$@"; }

# In the RHEL family, sudo's PATH lacks /usr/local/bin.
is_hidden_from_sudo() {
  grep -rhsE '^[[:space:]]*Defaults[^#]*secure_path[[:space:]]*=' /etc/sudoers /etc/sudoers.d | grep -qv /usr/local/bin
}

# A removed .deb still owns the settings, and purging it later would delete them. Call this once $home is the tarball's:
# the package's `postrm` then leaves the node's state alone.
purge_removed_deb() {
  [ "$(dpkg-query --show --showformat '${db:Status-Status}' pyswarm 2> /dev/null)" = config-files ] || return 0
  cp -a "$config" "$config.kept"
  dpkg --purge pyswarm > /dev/null 2>&1 || log "failed to purge the removed .deb. Keep a copy of $config when you do."
  mv "$config.kept" "$config"
}

[ $# -eq 0 ] || fail "$0 takes no arguments."
[ "$(id -u)" -eq 0 ] || fail "installing needs root. Run it again with sudo."
[ "$here" != "$home" ] || fail "$home is where this installs to. Unpack the tarball elsewhere, and run install there."
if is_deb; then
  fail "the Debian package is installed. Upgrade with a .deb, or first run apt-get remove pyswarm, which stops containers."
fi
"$here/bin/python3" -I -c '' ||
  fail "this tarball does not run here. Use the one for $(uname -m), and unpack it on a file system without noexec."
require_program umount mount util-linux
require_program setpriv util-linux util-linux
require_program find findutils findutils
require_program bash bash bash
require_library libnftables.so.1 libnftables1 nftables
require_library libseccomp.so.2 libseccomp2 libseccomp
require_library libstdc++.so.6 libstdc++6 libstdc++
"$here/bin/python3" -I -c 'import grpc, uvloop, cryptography.x509' ||
  fail "this tarball does not run here. It needs glibc 2.34 or later."

refuse_unsupported_upgrade

if [ -e "$home/uninstall" ]; then kind=again; else kind=first; fi
if [ "$kind" = first ]; then
  "$here/bin/python3" -I -m pyswarm.deploy.package.preflight || fail "no node can run here; nothing was changed."
fi
umask 022
mkdir -p /opt /usr/local/bin /usr/local/lib/systemd/system /etc/pyswarm
rm -rf "$home.new" "$home.old"
# Not `cp -a`: it keeps the SELinux labels of /tmp or a home directory, whose files systemd may not execute.
cp -RP --preserve=mode,timestamps,links "$here" "$home.new" ||
  { rm -rf "$home.new"; fail "copying failed; nothing was changed. Free up space in /opt."; }
chmod -R u=rwX,go=rX "$home.new"
sync --file-system "$home.new"
if [ -e "$home" ]; then mv "$home" "$home.old"; fi
mv "$home.new" "$home"
if [ "$kind" = first ]; then replace_source_installation; fi
ln -sf "$home"/bin/pyswarm* /usr/local/bin/
if is_hidden_from_sudo; then
  ln -sf "$home"/bin/pyswarm* /usr/bin/ || log "sudo does not search /usr/local/bin. Use: sudo /usr/local/bin/pyswarm"
fi
install -m 644 "$home"/share/systemd/*.service /usr/local/lib/systemd/system/
install_hooks "$home/share"
[ -e "$config" ] || install -m 644 "$home/share/config.toml" "$config"
purge_removed_deb
if command -v restorecon > /dev/null; then
  restorecon -R "$home" /usr/local/lib/systemd /etc/pyswarm || log "failed to set SELinux labels. Run: restorecon -R $home"
fi
if [ "$kind" = first ]; then enable_at_boot; fi
restart "$kind"
warn_of_lost_boto3 "$home.old"
rm -rf "$home.old"
"$home/bin/pyswarm" --version
