"""The operations that declare a storage or its host lost, and reverse that."""

from collections.abc import Sequence

from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard.api.errors import require_confirmation
from dashboard.api.requests import caller
from dashboard.api.schemas import RequestBody
from dashboard.resources.storages import STORAGES
from jobs import lost_storages as declaration
from jobs.models import Storage

router = Router(tags=["Storages"])


class LostScope(RequestBody):
    host: bool = Field(False, description="Select all local storages on this storage's host.")


class LostDeclaration(LostScope):
    confirm: str = Field("", description="The storage's name. Without it, the refusal lists the effects.")


class LostResult(BaseModel):
    storages: list[str] = Field(description="The names of the storages that were changed.")
    warnings: list[str] = Field(description="The effects, and what to do next.")


@router.post("/storages/{path:name}/declare-lost", response=LostResult, url_name="declare-lost")
def declare_lost(request: HttpRequest, name: str, body: LostDeclaration) -> JsonResponse:
    """Stop using the storage and counting its copies. No file or stored key is deleted."""
    user = caller(request)
    row = STORAGES.find(user, name)
    storages = declaration.select_storages(row, user, whole_host=body.host, lost=False)
    found = declaration.consequences(storages, user)
    lines = [*found.losses, *found.effects]
    require_confirmation(body.confirm, row.name, " ".join(lines))
    return _result(storages, lines + declaration.declare_lost(storages, by=user))


@router.post("/storages/{path:name}/undo-lost", response=LostResult, url_name="undo-lost")
def undo_lost(request: HttpRequest, name: str, body: LostScope) -> JsonResponse:
    """Use a storage again that was declared lost."""
    user = caller(request)
    storages = declaration.select_storages(STORAGES.find(user, name), user, whole_host=body.host, lost=True)
    return _result(storages, declaration.undo_lost(storages, by=user))


def _result(storages: Sequence[Storage], warnings: list[str]) -> JsonResponse:
    return JsonResponse({"storages": [storage.name for storage in storages], "warnings": warnings})
