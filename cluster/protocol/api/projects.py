"""API operations on projects, which set quotas for all objects with a given label."""

from collections.abc import Mapping
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import UNSET, Body, Unset, Written, operation


class ProjectLimits(Body):
    """A request to set a project's quotas.

    A quota of null means unlimited. `max_secrets` limits the total of secrets and configs.
    """

    max_secrets: int | Unset | None = UNSET
    max_bytes: int | Unset | None = UNSET
    max_services: int | Unset | None = UNSET
    closed: bool | None = None
    """True or null. Every project is closed: only the owners of its label may set that label."""


class ProjectDraft(ProjectLimits):
    """A request to create a project. `label` must have exactly one entry."""

    name: str
    label: Mapping[str, str]


class ProjectName(Written):
    """The project that was created or removed."""

    name: str


class Project(Written):
    """A project with its current usage and its quotas. A quota of null means unlimited."""

    name: str
    label: str
    secrets: int
    bytes: int
    services: int
    max_secrets: int | None
    max_bytes: int | None
    max_services: int | None
    closed: NotRequired[bool]
    created_at: str | None


class ProjectList(TypedDict):
    """A list of projects, sorted by name."""

    projects: list[Project]


@operation("POST", "/v1/projects", status=201)
def create_project(*, body: ProjectDraft) -> ProjectName:
    """Create a project: quotas for all objects with a given label."""


@operation("GET", "/v1/projects")
def list_projects() -> ProjectList:
    """List the projects whose label the caller may view, with their usage."""


@operation("PATCH", "/v1/projects/{name}")
def update_project(name: str, *, body: ProjectLimits) -> Project:
    """Change a project's quotas."""


@operation("DELETE", "/v1/projects/{name}")
def remove_project(name: str) -> ProjectName:
    """Remove a project. Objects that have the project's label are not removed."""
