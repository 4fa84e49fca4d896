"""Says how a second terminal gets into the container in which `dev` or the lab runs."""

import os


def format_docker_exec() -> str:
    """Return the command that opens another shell in this container, or "" outside the lab's image.

    The Dockerfile sets the variable. Docker uses a container's id as its host name, and the id
    works in any directory and under any project name, with or without compose.
    """
    if not os.environ.get("STRONGROOM_LAB_IMAGE"):
        return ""
    return f"docker exec -it {os.uname().nodename} bash"
