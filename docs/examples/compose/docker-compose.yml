# Nextcloud on PostgreSQL, with passwords from Strongroom. docs/how-to/compose.md goes through it.
services:
  db:
    image: ${DB_IMAGE:-postgres:17}
    restart: always
    environment: {POSTGRES_USER: nextcloud, POSTGRES_PASSWORD_FILE: /run/secrets/db-password}
    volumes: ["db-secrets:/run/secrets", "db-data:/var/lib/postgresql/data"]

  web:
    image: ${WEB_IMAGE:-nextcloud:34}
    restart: always
    depends_on: [db]
    environment:
      # The image reads POSTGRES_PASSWORD_FILE only if it can install by itself, which takes an admin account.
      NEXTCLOUD_ADMIN_USER: admin
      NEXTCLOUD_ADMIN_PASSWORD_FILE: /run/secrets/admin-password
      POSTGRES_HOST: db
      POSTGRES_DB: nextcloud
      POSTGRES_USER: nextcloud
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    ports: ["127.0.0.1:8080:80"]
    volumes: ["web-secrets:/run/secrets", "web-data:/var/www/html"]

volumes:
  db-data: {}
  web-data: {}
  db-secrets: {driver: strongroom, driver_opts: {service: db}}
  web-secrets: {driver: strongroom, driver_opts: {service: web}}
