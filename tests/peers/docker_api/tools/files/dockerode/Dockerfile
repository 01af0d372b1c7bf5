FROM registry:5000/busybox:1
ARG WORD
RUN echo $WORD >/word
CMD ["cat", "/word"]
