FROM registry:5000/python:stable
COPY --chmod=755 annotations.py /usr/local/bin/annotations
ENTRYPOINT ["python3", "/usr/local/bin/annotations"]
