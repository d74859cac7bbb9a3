"""Pages for a storage's encryption settings. A generated key is shown once and is not stored."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.db.models import Count, Q
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse

from jobs import age
from jobs.admin.base import OwnedAdmin, account
from jobs.admin.deletion import Plan, confirmed
from jobs.admin.pages import REFUSALS, page
from jobs.admin.widgets import WriteOnlyText
from jobs.models import BackupCopy, Storage, Upload
from jobs.models.storage import ENCRYPTED, CopyState
from jobs.processors.finding import counted
from jobs.sealing import forget_keys, missing_key_warning, seal_storage


class SealForm(forms.Form):
    keys = forms.CharField(
        label="Keys",
        widget=WriteOnlyText({"rows": 3}),
        help_text="The private key, pasted from where you keep it, which proves that it is there. Or public "
        "keys (age1…), one a line: the private one of any of them opens every backup.",
    )
    keep = forms.BooleanField(
        label="pgbr keeps the private key, too",
        required=False,
        help_text="Encrypted like its other secrets. Restores then ask for no key, and whoever takes over "
        "pgbr can read the backups. Drills need this.",
    )

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if "keys" not in values:
            return values
        try:
            values["public"], values["private"] = age.keys_in(values["keys"])
        except age.BadKey as error:
            raise ValidationError({"keys": str(error)}) from error
        if not values["public"]:
            self.add_error("keys", "There is no key in this.")
        if values["keep"] and not values["private"]:
            self.add_error("keep", "Only public keys were given: there is nothing to keep.")
        return values


def encryption_status(storage: Storage) -> dict[str, Any]:
    """Return what the storage's page reports about its contents and its keys."""
    backups = BackupCopy.objects.filter(storage=storage, state=CopyState.GOOD).aggregate(
        total=Count("id"), encrypted=Count("id", filter=ENCRYPTED)
    )
    uploads = Upload.objects.filter(storage=storage, state=CopyState.GOOD).aggregate(
        total=Count("id"), encrypted=Count("id", filter=~Q(sealed_key="") | Q(facts__sealed=True))
    )
    counts = {}
    for noun, found in (("backup", backups), ("upload", uploads)):
        counts[f"encrypted {noun}"] = found["encrypted"]
        counts[f"unencrypted {noun}"] = found["total"] - found["encrypted"]
    return {
        "contents": [counted(count, noun) for noun, count in counts.items() if count],
        "has_unencrypted": counts["unencrypted backup"] or counts["unencrypted upload"],
        "key_warning": missing_key_warning(storage),
    }


def sealing_page(owner: OwnedAdmin[Storage], request: HttpRequest, object_id: UUID) -> HttpResponseBase:
    """Show the encryption page, or handle its `step`.

    The steps are "make" (generate a key), "seal" (enable encryption) and "stop" (disable it).
    """
    storage: Any = owner.find(request, object_id)
    back = redirect("admin:jobs_storage_change", storage.pk)
    if not storage.in_hand:
        messages.error(request, f"{storage.name} belongs to this instance: a superuser can seal it.")
        return back
    step = request.POST.get("step", "")
    form = SealForm(request.POST if step == "seal" else None)
    made = age.new_key() if step == "make" else ""
    try:
        if done := _done(step, storage, form, request):
            messages.success(request, f"{storage.name}: {done}")
            return back
    except REFUSALS as error:
        messages.error(request, str(error))
    context = {"storage": storage, "form": form, "made": made, "public": age.public_key(made) if made else ""}
    response = page(owner, request, "storage/seal.html", f"Seal what {storage.name} stores", **context)
    response.status_code = 400 if form.errors else 200
    return response


def _done(step: str, storage: Storage, form: SealForm, request: HttpRequest) -> str:
    """Enable or disable encryption. Return the success message, or "" if nothing was changed."""
    by = account(request)
    if step == "seal" and form.is_valid():
        values = form.cleaned_data
        seal_storage(storage, values["public"], values["private"] if values["keep"] else (), by=by)
        return "backups are sealed from now on. Those that lie there stay as they are."
    if step == "stop":
        seal_storage(storage, (), by=by)
        return "backups are not sealed any more. Those that are stay so, and need their key."
    return ""


def forgetting_page(owner: OwnedAdmin[Storage], request: HttpRequest, object_id: UUID) -> HttpResponseBase:
    """Ask for confirmation, then delete the private keys that pgbr holds for the storage."""
    storage = owner.find(request, object_id)
    back = reverse("admin:jobs_storage_change", args=[storage.pk])

    def forget() -> HttpResponseBase:
        try:
            forget_keys(storage, by=account(request))
        except REFUSALS as error:
            messages.error(request, str(error))
        else:
            messages.success(request, f"{storage.name}: pgbr has no private key for it any more.")
        return redirect(back)

    plan = Plan(
        title=f"Forget the private keys of {storage.name}",
        word=storage.name,
        lost=[
            "The private keys that pgbr keeps for it.",
            "Every backup that is sealed to them, unless somebody has them elsewhere: nobody can open it.",
            "The ability to run drills of those backups, including scheduled drills.",
        ],
        kept=["The keys that new backups are sealed to. Restores ask for the private one."],
        blocked=[] if storage.sealed_keys else ["pgbr keeps no private key for it."],
        verb="Forget them",
        purpose="forget them",
        unchanged="Nothing was forgotten.",
    )
    return confirmed(owner, request, plan, forget, back=back)
