services:
  wordpress:
    image: registry:5000/wordpress:stable
    restart: always
    ports: ["8060:80"]
    volumes: ["./wp-content:/var/www/html/wp-content"]
    depends_on: [db]
  db:
    image: registry:5000/mariadb:stable
    restart: always
    volumes: ["db:/var/lib/mysql"]
volumes:
  db:
