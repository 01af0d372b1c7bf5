FROM registry:5000/python:stable
ARG UID
WORKDIR /app
COPY guestbook.py .
USER ${UID}:${UID}
CMD ["python3", "guestbook.py"]
