# This image has BusyBox. It is in the lab's own registry, so the example needs no internet.
FROM registry:5000/web:1
COPY serve.sh /
ENTRYPOINT ["/bin/sh", "/serve.sh"]
