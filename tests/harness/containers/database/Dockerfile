# PostgreSQL as its official image starts it, from Debian's packages; with POSTGRES_HOST set, a stand-in for Nextcloud.
ARG DATABASE_IMAGE
FROM ${DATABASE_IMAGE}
COPY start.sh /usr/local/bin/start.sh
ENTRYPOINT ["bash", "/usr/local/bin/start.sh"]
