FROM registry:5000/busybox:1
ADD curl.tar /
ENTRYPOINT ["sh", "-c", "trap 'exit 0' TERM; httpd -p 9001 -h /var/lib/docker/volumes; httpd -p 9000 -h /data; sleep 1000 & wait", "sh"]
