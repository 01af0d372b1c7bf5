#!/bin/sh
printf 'Content-Type: text/csv\r\n\r\n'
exec sqlite3 -csv -header -cmd '.timeout 3000' /var/lib/guestbook/guestbook.db 'select id, message as note from entries'
