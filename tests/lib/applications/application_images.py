"""Images of WordPress, MariaDB and Django from Debian's packages, started as the official images start them.

Needs the install script's group `--projects`.
"""

from dataclasses import replace
from pathlib import Path

from lib.applications.project_images import BASE_IMAGES, account_files
from lib.images.debian_image import ImageRecipe

WWW_DATA = 33

_WORDPRESS_ENTRYPOINT = """#!/bin/sh
set -e
cd /var/www/html
if [ ! -e index.php ]; then
  cp -r /usr/share/wordpress/* .
  find . -path ./wp-content -prune -o -exec chown -h www-data:www-data {} +
fi
rm -f /tmp/apache.pid
exec "$@"
"""

_WP_CONFIG = """<?php
define('DB_HOST', 'db');
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', 'wordpress');
define('WP_DEFAULT_THEME', 'plain');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
"""

_APACHE_CONF = """\
LoadModule mpm_prefork_module /usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule dir_module /usr/lib/apache2/modules/mod_dir.so
LoadModule php_module /usr/lib/apache2/modules/libphp{php}.so
ServerName blog
Listen 80
User www-data
Group www-data
PidFile /tmp/apache.pid
DefaultRuntimeDir /tmp
ErrorLog /dev/stderr
DocumentRoot /var/www/html
DirectoryIndex index.php
<FilesMatch \\.php$>
    SetHandler application/x-httpd-php
</FilesMatch>
"""

_MARIADB_ENTRYPOINT = """#!/bin/sh
set -e
mkdir -p /run/mysqld
chown -R mysql:mysql /var/lib/mysql /run/mysqld
if [ ! -d /var/lib/mysql/mysql ]; then
  mariadb-install-db --user=mysql --datadir=/var/lib/mysql --skip-test-db --skip-name-resolve > /dev/null
fi
echo "create database if not exists wordpress;
grant all on wordpress.* to wordpress identified by 'wordpress';" > /tmp/init.sql
exec mariadbd --user=mysql --datadir=/var/lib/mysql --init-file=/tmp/init.sql --skip-name-resolve \\
  --innodb-log-file-size=8M --innodb-buffer-pool-size=32M --innodb-use-native-aio=0
"""


def wordpress() -> ImageRecipe:
    """Apache starts as root and serves as www-data. The entrypoint leaves the owners in `wp-content` as they are."""
    php = max(Path("/usr/lib/apache2/modules").glob("libphp*.so")).stem.removeprefix("libphp")
    extensions = "".join(f"extension={name}\n" for name in ("mysqlnd", "mysqli", "gd", "ctype", "fileinfo"))
    return ImageRecipe(
        packages=(
            *("wordpress", "apache2-bin", f"libapache2-mod-php{php}", "tzdata"),
            *(f"php{php}-{part}" for part in ("common", "gd", "mysql")),
        ),
        files=(
            *account_files("www-data", WWW_DATA),
            ("/entrypoint.sh", _WORDPRESS_ENTRYPOINT),
            ("/usr/share/wordpress/wp-config.php", _WP_CONFIG),
            ("/etc/apache2/apache2.conf", _APACHE_CONF.format(php=php)),
            (f"/etc/php/{php}/apache2/php.ini", f"{extensions}display_errors=0\nlog_errors=1\n"),
            ("/var/www/html/.keep", ""),
        ),
        volumes=("/var/www/html",),
        entrypoint=("/entrypoint.sh",),
        command=("apache2", "-DFOREGROUND"),
    )


def mariadb() -> ImageRecipe:
    return ImageRecipe(
        packages=("mariadb-server-core", "mariadb-server"),
        paths=("/usr/bin/my_print_defaults",),
        exclude=("/etc/*", "/usr/bin/aria*", "/usr/bin/myisam*", "/usr/bin/wsrep*", "/usr/lib/mysql/plugin/*"),
        files=(*account_files("mysql", 999), ("/entrypoint.sh", _MARIADB_ENTRYPOINT)),
        directories=("/var/lib/mysql",),
        volumes=("/var/lib/mysql",),
        command=("/entrypoint.sh",),
    )


def django() -> ImageRecipe:
    python = BASE_IMAGES["python"]
    libraries = ("python3-django", "python3-asgiref", "python3-sqlparse", "tzdata")
    # Django 3 needs pytz, and later versions do not.
    pytz = ("python3-tz",) if any(Path("/usr/lib/python3/dist-packages").glob("Django-3.*")) else ()
    return replace(python, packages=(*python.packages, *libraries, *pytz), exclude=("*/django/contrib/*",))
