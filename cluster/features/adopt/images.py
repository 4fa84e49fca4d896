"""Facts about how well-known images handle credentials. Pure.

Some images can read a credential from a file. Some write their credentials to disk.

The facts come from each image's start script or manual. A wrong entry would start a program without
its password. A missing entry is safe: the service then gets a wrapper script, which works in every
image with a shell.

An entry may use a wildcard for variable names. That is safe only if the image loads the files of
all matching variables before it uses any of these variables.
"""

import re
from typing import Final, NamedTuple

from strongroom.cluster.features.adopt.linuxserver import LINUXSERVER_IMAGES


class Convention(NamedTuple):
    """How a group of images accepts a file's path in place of a credential variable."""

    images: str
    """A pattern for the images' repository names, without registry and tag."""
    variables: str
    setting: str = "{}_FILE"
    """The name of the variable that takes the file's path. `{}` is the original variable."""
    prefix: str = ""
    commands: tuple[str, ...] = ()
    """The programs that a custom `command` can run without disabling the `*_FILE` variables.

    For example, the postgres image reads these variables only if the command is `postgres`. An
    image's default command always reads them.
    """
    ignores_empty: bool = True
    """Whether the image reads the file even if the original variable is set to ""."""
    except_tags: str = ""
    """A pattern for the image tags that cannot read credentials from files."""


_CONVENTIONS: Final = (
    Convention(
        r"postgres|postgis/postgis|pgvector/pgvector|tensorchord/pgvecto-rs|immich-app/postgres",
        r"POSTGRES_PASSWORD",
        commands=("postgres",),
    ),
    Convention(r"mysql", r"MYSQL_(ROOT_)?PASSWORD", commands=("mysqld",)),
    Convention(r"mariadb", r"(MYSQL|MARIADB)_(ROOT_)?PASSWORD", commands=("mysqld", "mariadbd")),
    Convention(r"mongo", r"MONGO_INITDB_ROOT_PASSWORD", commands=("mongod",)),
    Convention(
        r"wordpress", r"WORDPRESS_(DB_PASSWORD|(AUTH|SECURE_AUTH|LOGGED_IN|NONCE)_(KEY|SALT))"
    ),
    # Nextcloud reads its database's password from a file only if other settings are files too.
    Convention(r"nextcloud", r"NEXTCLOUD_ADMIN_PASSWORD"),
    Convention(r"dpage/pgadmin4", r"PGADMIN_DEFAULT_PASSWORD"),
    # packaging/docker/run.sh uses the paths and the AWS profiles before its loop.
    Convention(
        r"grafana/grafana(-oss|-enterprise)?",
        r"GF_(?!AWS_|PATHS_)\w+",
        "{}__FILE",
        except_tags=r".*distroless.*|([0-4]|5\.[01])\b.*",
    ),
    # modules/setting/config_env.go needs a section and a key.
    Convention(
        r"gitea/gitea",
        r"GITEA__\w*__\w+",
        "{}__FILE",
        ignores_empty=False,
        except_tags=r"1\.1?\d\b.*",
    ),
    # init-envfile and init-env-file delete their marker wherever it is in the name.
    Convention("|".join(map(re.escape, LINUXSERVER_IMAGES)), r"(?!\w*FILE__)\w+", "FILE__{}"),
    Convention(r"paperless-?ngx/paperless-ngx", r"(?!\w*_FILE)PAPERLESS_\w+", except_tags=r"1\..*"),
    Convention(r"immich-app/immich-server", r"DB_PASSWORD|DB_URL|REDIS_PASSWORD"),
    # Only settings pass through authentik/lib/config.py; blueprints take a variable as it is.
    Convention(
        r"goauthentik/server",
        r"AUTHENTIK_(SECRET_KEY|(POSTGRESQL|REDIS|EMAIL)__PASSWORD)",
        "{}",
        "file://",
        ("server", "worker"),
    ),
    Convention(r"miniflux/miniflux", r"DATABASE_URL|ADMIN_PASSWORD", ignores_empty=False),
    Convention(r"n8nio/n8n", r"DB_POSTGRESDB_PASSWORD", ignores_empty=False),
    Convention(
        r"vaultwarden/server", r"ADMIN_TOKEN|SMTP_PASSWORD|DATABASE_URL", ignores_empty=False
    ),
)
_COPIES: Final = {
    r"gitea/gitea": "app.ini in its data volume",
    r"nextcloud": "config/config.php in its data volume",
    r"n8nio/n8n": ".n8n/config in its data volume (the encryption key)",
    r"linuxserver/[\w.-]+|paperless-?ngx/paperless-ngx": (
        "/run/s6/container_environment, which is on disk unless /run is a tmpfs"
    ),
}
_REGISTRY_OWNER: Final = re.compile(r"(?:[\w-]+\.)*([\w-]+)\.(?:com|io|org)(?::443)?")


def repository_of(image: str) -> str:
    """Return an image's short repository name, such as `postgres`.

    Only the last two parts of the path are used, without the tag and without `library/`.

    - `registry.example/mirror/library/postgres:17` gives `postgres`.
    - `registry.example.com/app` gives `example/app`, because the host's name identifies the vendor.
    - `localhost:5000/app` is unchanged, because a private registry may hold a custom build.
    """
    parts = re.sub(r":[^/]*$", "", image.partition("@")[0]).split("/")[-2:]
    if domain := _REGISTRY_OWNER.fullmatch(parts[0].lower()):
        parts[0] = "library" if domain[1] == "docker" else domain[1]
    return "/".join(parts).removeprefix("library/")


def find_convention(image: str, variable: str) -> Convention | None:
    """Return how to make `image` read `variable` from a file, or None if no way is known."""
    repository = repository_of(image)
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2] or "latest"
    for convention in _CONVENTIONS:
        if re.fullmatch(convention.images, repository) and re.fullmatch(
            convention.variables, variable
        ):
            return None if re.fullmatch(convention.except_tags, tag) else convention
    return None


def find_copy(image: str) -> str:
    """Describe where `image` is known to write its credentials to disk, or return ""."""
    repository = repository_of(image)
    return next((to for images, to in _COPIES.items() if re.fullmatch(images, repository)), "")
