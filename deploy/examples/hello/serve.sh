echo "serving /www on port 80"
exec httpd -f -p 80 -h /www
