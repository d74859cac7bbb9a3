"""Admin for notification channels and their delivery history."""

# ruff: noqa: ARG002  Django fixes the signatures

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.forms import ModelForm
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin import formats
from jobs.admin.base import OwnedAdmin, account
from jobs.admin.deletion import Plan, confirmed
from jobs.admin.notification_form import NotificationForm
from jobs.admin.pages import form_changes, page, step
from jobs.calling import CallFailed
from jobs.models import NotificationTarget
from jobs.notifying import targets
from jobs.notifying.channels import shown_address
from jobs.notifying.facts import Facts
from jobs.services import record

FIELDS = ["name", "channel", "address", "secret", "enabled", "kinds", "chosen"]
# Fields whose old and new values are recorded in the audit log.
SHOWN = ("name", "channel", "enabled", "kinds")
LISTED = 30


@admin.register(NotificationTarget)
class NotificationTargetAdmin(OwnedAdmin[NotificationTarget]):
    form = NotificationForm
    page_title = "Notifications"
    list_display = ["name", "channel", "address", "state", "buttons"]
    actions = None

    def visible(
        self, request: HttpRequest, rows: QuerySet[NotificationTarget]
    ) -> QuerySet[NotificationTarget]:
        return targets.with_trouble(super().visible(request, rows))

    def get_fields(self, request: HttpRequest, obj: NotificationTarget | None = None) -> list[Any]:
        can_change = obj is None or self.has_change_permission(request, obj)
        return FIELDS if can_change else ["name", "channel", "enabled"]

    def get_form(
        self, request: HttpRequest, obj: NotificationTarget | None = None, change: bool = False, **kwargs: Any
    ) -> Any:
        form: Any = super().get_form(request, obj, change, **kwargs)
        form.owner = obj.user if obj is not None else account(request)
        return form

    def save_model(
        self, request: HttpRequest, obj: NotificationTarget, form: ModelForm[NotificationTarget], change: bool
    ) -> None:
        assert isinstance(form, NotificationForm)  # noqa: S101
        obj.user = form.owner
        changed = form.apply(obj)
        targets.save(obj, changed, by=account(request))
        what = form_changes(form, SHOWN) if change else {}
        record(account(request), "change" if change else "add", obj, **what)
        request.made_secret = form.made_secret  # type: ignore[attr-defined]

    def response_add(self, request: HttpRequest, obj: NotificationTarget, *args: Any, **kwargs: Any) -> Any:
        return self._secret(request, obj) or super().response_add(request, obj, *args, **kwargs)

    def response_change(self, request: HttpRequest, obj: NotificationTarget) -> Any:
        return self._secret(request, obj) or super().response_change(request, obj)

    def _secret(self, request: HttpRequest, obj: NotificationTarget) -> HttpResponseBase | None:
        """Return the page that displays a newly generated secret this one time, or None."""
        secret = getattr(request, "made_secret", "")
        shown = {"target": obj, "secret": secret}
        return page(self, request, "notificationtarget/secret.html", obj.name, **shown) if secret else None

    def response_post_save_add(self, request: HttpRequest, obj: NotificationTarget) -> Any:
        """Redirect to the channel's page, which has the Test button."""
        return redirect("admin:jobs_notificationtarget_change", obj.pk)

    response_post_save_change = response_post_save_add

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> Any:
        if (target := context.get("original")) is not None:
            newest = target.notifications.order_by("-created_at")[:LISTED]
            context["sent"] = [(one, Facts.from_json(one.facts).title) for one in newest]
        return super().render_change_form(request, context, *args, **kwargs)

    # Columns

    @admin.display(description="address")
    def address(self, target: NotificationTarget) -> str:
        return shown_address(target)

    @admin.display(description="status")
    def state(self, target: NotificationTarget) -> SafeString:
        if not target.enabled:
            return formats.status("cancelled", "off")
        if error := getattr(target, "trouble", None):
            return format_html("{} {}", formats.status("failed", "failing"), error)
        if target.proven_at is None:
            return formats.status("pending", "not tested")
        return formats.status("good", "works")

    @admin.display(description="", empty_value="")
    def buttons(self, target: NotificationTarget) -> SafeString:
        return format_html(
            '<span class="row-buttons">'
            '<button class="button quiet" type="submit" formaction="{}">Test</button></span>',
            reverse("admin:jobs_notificationtarget_test", args=[target.pk]),
        )

    # Views

    def get_urls(self) -> list[URLPattern]:
        return [step(self, "test", self.test_view), *super().get_urls()]

    def test_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        target = self.find(request, object_id)
        try:
            targets.test(target, by=account(request))
        except CallFailed as error:
            messages.error(request, f"{target.name} was not reached: {error}")
        else:
            messages.success(request, f"{target.name} took the message: see that it arrived.")
        return redirect("admin:jobs_notificationtarget_change", target.pk)

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        target = self.find(request, object_id)

        def destroy() -> HttpResponseBase:
            record(account(request), "delete", target)
            target.delete()
            messages.success(request, f"{target.name} is told nothing any more.")
            return redirect("admin:jobs_notificationtarget_changelist")

        plan = Plan(
            title=f"Delete the notification target {target.name}",
            word="",
            lost=["Its address and secret, and the list of what it was told."],
        )
        back = reverse("admin:jobs_notificationtarget_change", args=[target.pk])
        return confirmed(self, request, plan, destroy, back=back)
