FROM registry:5000/django:stable
WORKDIR /app
COPY . .
