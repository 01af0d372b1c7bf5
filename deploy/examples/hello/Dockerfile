# The lab has no access to public registries. This image of its own has BusyBox.
FROM registry:5000/web:1
COPY serve.sh /
ENTRYPOINT ["/bin/sh", "/serve.sh"]
