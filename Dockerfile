# The images of Strongroom, as docker-compose.yml uses them. Each target is built by name:
#
#   manager   strongroom, etcd              agent   strongroom-agent, no code of the managers
#   app       the lab's applications        bootstrap   what founds and unlocks a cluster, on manager
#   demo      bootstrap, and what gives the lab's services their secrets and shows the three claims
#   lab       the whole package and etcd: `strongroom lab` and `strongroom dev` in one container
#   lesson    lab, for a user who is not root: what a trainer hands out
#
# BASE_IMAGE: Debian or a relative with python3 (3.14 or later) and its venv. `make test-containers` makes one.
# Wheels come from .wheels of an offline copy, else from PyPI; lab/compose/fetch_etcd.sh says where etcd comes from.
#
# A clone on Windows may have CRLF and no modes. So every file of the checkout reaches an image through the stage
# `packages`, which corrects both, and no symbolic link of the checkout is used.
ARG BASE_IMAGE=python:3.14-slim-bookworm

FROM ${BASE_IMAGE} AS engine
COPY lab/compose/fetch_etcd.sh .tool[s] /engine/
RUN cd /engine && sed -i 's/\r$//' fetch_etcd.sh && sh fetch_etcd.sh /out/etcd /engine

FROM ${BASE_IMAGE} AS dependencies
WORKDIR /build
COPY requirements.lock tools/locks/requirements-dev.lock lab/compose/install_pinned.sh .wheel[s] ./
RUN sed -i 's/\r$//' *.lock install_pinned.sh && sh install_pinned.sh dependencies

FROM dependencies AS packages
COPY pyproject.toml README.md LICENSE source/
COPY packaging source/packaging
COPY strongroom source/strongroom
COPY cluster source/cluster
COPY agent source/agent
COPY lab source/lab
RUN sh install_pinned.sh own

# python:3.x lacks the bytecode of its standard library, and containers cannot write it: each start would compile it.
FROM ${BASE_IMAGE} AS compiled
RUN python3 -c 'import compileall, re, sysconfig; \
    compileall.compile_dir(sysconfig.get_path("stdlib"), rx=re.compile("/site-packages/"), quiet=2)'

# What managers and agents have in common: one layer of their images.
FROM compiled AS shared
COPY --from=packages /out/shared /opt/strongroom/lib/
ENV PATH=/opt/strongroom/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    PYTHONPATH=/opt/strongroom/lib \
    PYTHONSAFEPATH=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    LANG=C.UTF-8

FROM shared AS agent
COPY --from=packages /out/agent /opt/strongroom/
# The bytecode of the shared modules was removed with the code of the managers.
RUN python3 -m compileall -q -l /opt/strongroom/lib/strongroom/cluster \
    && install -d -m 0700 -o 64000 -g 64000 /var/lib/strongroom-agent \
    && python3 -c 'import strongroom.agent.main, strongroom.agent.membership.joining'
USER 64000:64000
CMD ["strongroom-agent", "run"]

# What managers and the lab have in common.
FROM shared AS server
COPY --from=engine /out/etcd /usr/local/bin/etcd
COPY --from=packages /out/server /opt/strongroom/lib/

FROM server AS manager
COPY --from=packages /out/manager /opt/strongroom/
# Debian's packages of the database clients that hooks run, with commas between them.
ARG HOOK_CLIENTS=
RUN set -- $(echo "$HOOK_CLIENTS" | tr , ' ') \
    && if [ $# != 0 ] && ! dpkg --status "$@" >/dev/null 2>&1; then \
        apt-get -qq update && apt-get -qq install -y --no-install-recommends "$@" && rm -rf /var/lib/apt/lists/*; fi \
    && install -d -m 0700 -o 64010 -g 64010 /var/lib/strongroom /var/lib/strongroom-operator \
    && python3 -c 'import strongroom.cluster.manager.process'
ENV XDG_CONFIG_HOME=/var/lib/strongroom-operator
USER 64010:64010
CMD ["strongroom", "manager", "run"]

FROM manager AS bootstrap
COPY --from=packages /out/bootstrap /opt/strongroom/lab/
CMD ["python3", "/opt/strongroom/lab/bootstrap.py"]

FROM manager AS demo
COPY --from=packages /out/demo /
ENTRYPOINT ["python3", "-m", "strongroom.lab.compose.demo"]

# The extra `lab`, with the functions of install_pinned.sh. Managers and agents are built without it.
FROM dependencies AS scanner
RUN set -- nothing && . ./install_pinned.sh \
    && pins requirements-dev.lock " certifi charset-normalizer detect-secrets requests urllib3 " 1 >scanner.lock \
    && install_into /out/scanner scanner.lock

FROM server AS lab
# For the tasks: git, an editor and `ps`. An offline copy builds without them, and then lacks the task `git-history`.
RUN { command -v git && command -v nano && command -v ps; } >/dev/null \
    || { apt-get -qq update && apt-get -qq install -y --no-install-recommends git nano procps && rm -rf /var/lib/apt/lists/*; } \
    || echo "warning: git, nano and ps could not be installed" >&2
COPY --from=scanner /out/scanner /opt/strongroom/lib/
COPY --from=packages /opt/lab /opt/lab
# The lab's applications run on /usr/bin/python3, which python:3.x does not have.
RUN [ -e /usr/bin/python3 ] || ln -s "$(command -v python3)" /usr/bin/python3
ENV PATH=/opt/lab/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH= PYTHONDONTWRITEBYTECODE=
# `dev` and the tour then print the `docker exec` that a second terminal needs.
ENV STRONGROOM_LAB_IMAGE=yes
WORKDIR /lab
CMD ["bash", "--rcfile", "/opt/lab/welcome.sh"]

FROM lab AS lesson
RUN useradd --uid 64020 --user-group --create-home --no-log-init --key UID_MAX=64020 student && chown student: /lab
ENV STRONGROOM_UI_PORT=8000
USER student

FROM compiled AS app
COPY --from=packages /out/app /app/
ENV PATH=/app:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONUNBUFFERED=1 LANG=C.UTF-8
USER 65534:65534
