FROM registry:5000/python:stable
WORKDIR /app
COPY . .
RUN python3 -m compileall -q .
USER nobody
EXPOSE 8000
STOPSIGNAL SIGINT
CMD ["python3", "server.py"]
