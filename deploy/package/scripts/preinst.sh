if [ "$1" = install ] || [ "$1" = upgrade ]; then refuse_unsupported_upgrade; fi
if [ "$1" = install ]; then
  [ ! -e "$home/uninstall" ] ||
    fail "the tarball is installed in $home. Upgrade with a tarball, or first run $home/uninstall, which stops containers."
  # dpkg would prompt about a config file that predates the package, and fail in a non-interactive install.
  if [ -z "${2:-}" ] && [ -e "$config" ] && [ ! -e "$config.before" ]; then mv "$config" "$config.before"; fi
fi
