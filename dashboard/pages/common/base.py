"""Base admin classes that enforce ownership: users see their own rows, superusers see all rows."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Any, ClassVar
from uuid import UUID

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.options import ActionLocation
from django.contrib.admin.views.main import ChangeList
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Model, QuerySet
from django.forms import ModelForm
from django.http import Http404, HttpRequest, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import redirect
from django.urls import URLPattern, path, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.views.decorators.http import require_POST

from dashboard.pages.common import views
from dashboard.pages.common.confirm import Confirmation, confirm_action
from dashboard.pages.common.paging import CappedPaginator, StableChangeList
from jobs.access import roles
from jobs.access.audit import record_action
from jobs.access.roles import Role, owner_label
from jobs.history.feed.filters import MAX_SEARCHED_ROWS, id_prefix_range
from jobs.history.feed.querysets import search_cutoff
from jobs.models.base import Configurable
from jobs.services import cancel_job, visible_to
from pgbr.util.text import uuid_or_none

TEST_FOLLOWS = "test_follows"  # A request attribute: the saved row is about to be tested.
MAX_OWNER_CHOICES = 200  # The number of users offered in the owner filter.
SEARCH_SCOPE_HELP = f"among the newest {MAX_SEARCHED_ROWS:,}"
BUTTON_COLUMNS = ("buttons", "switch")  # List columns that contain action buttons.
# The lookups that Django's own filters use. Others, such as regex, would let a URL trigger expensive queries.
ALLOWED_LOOKUPS = frozenset({"", "exact", "id__exact", "isnull", "gte", "gt", "lte", "lt"})

if TYPE_CHECKING:

    class TypedAdmin[Row: Model](admin.ModelAdmin[Row]): ...

    class TypedModelForm[Row: Model](ModelForm[Row]): ...

else:

    class TypedAdmin(admin.ModelAdmin):
        """A subscriptable ModelAdmin. Django's class accepts no type parameter at run time."""

        __class_getitem__ = classmethod(lambda cls, _: cls)

    class TypedModelForm(ModelForm):
        __class_getitem__ = classmethod(lambda cls, _: cls)


def current_user(request: HttpRequest) -> User:
    """Return the user of a request that has passed the admin login."""
    user = request.user
    assert isinstance(user, User)  # noqa: S101  # The admin site rejects anonymous users.
    return user


def can_access_admin(request: HttpRequest) -> bool:
    return bool(request.user.is_active and getattr(request.user, "is_staff", False))


def has_role(request: HttpRequest, needed: Role) -> bool:
    return can_access_admin(request) and roles.has_role(current_user(request), needed)


def requested_row[Row: Model](request: HttpRequest, parameter: str, model: type[Row]) -> Row | None:
    """Return the row whose id is in a query parameter, or None if the user can see no such row."""
    return visible_row(request, model._default_manager.all(), request.GET.get(parameter, ""))


def visible_row[Row: Model](request: HttpRequest, rows: QuerySet[Row], object_id: str) -> Row | None:
    """Return the row with this id, or None if the id is malformed or the user can see no such row."""
    if (pk := uuid_or_none(object_id)) is None:
        return None
    return visible_to(current_user(request), rows.filter(pk=pk)).first()


def _filter_parameter(entry: Any) -> str:
    """Return the query parameter of a `list_filter` entry: a field name or a `parameter_name`."""
    if isinstance(entry, tuple | list):
        return str(entry[0])
    return entry if isinstance(entry, str) else str(entry.parameter_name)


@transaction.atomic
def _delete_row(row: Model, *, by: User) -> None:
    record_action(by, "delete", row)
    row.delete()


@admin.display(description="name", ordering="name")
def _marked_name(row: Any) -> SafeString | str:
    """Return a list row's name, followed by the configuration file that manages the row."""
    if not row.managed_by:
        return str(row.name)
    return format_html('{} <span class="cell-note managed">Managed by {}</span>', row.name, row.managed_by)


_marked_name.__name__ = "name"  # Django derives the column's CSS classes from this.


class OwnerFilter(admin.RelatedFieldListFilter):
    """An admin list filter by owner.

    It offers all users, because finding the actual owners would scan every row.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.title = "owner"

    def field_choices(self, field: Any, request: HttpRequest, model_admin: Any) -> Any:
        found = User.objects.order_by("username").values_list("pk", "username")[:MAX_OWNER_CHOICES]
        return [(pk, owner_label(name)) for pk, name in found]


class IdLookupAdmin[Row: Model](TypedAdmin[Row]):
    """An admin that looks up objects by id only and treats a malformed id as not found."""

    paginator = CappedPaginator

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return StableChangeList

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Row | None:
        """Return the object with this id, or None if there is none or the id contains NUL.

        An empty `?_to_field=` is ignored. Django would treat it as a column name, and would send the NUL to
        the database.
        """
        return None if "\0" in str(object_id) else super().get_object(request, object_id, from_field or None)

    def detail_context(self, request: HttpRequest, row: Row) -> dict[str, Any]:
        """Return extra template context for the detail page of an existing row."""
        return {}

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> Any:
        if (row := context["original"]) is not None:
            context |= self.detail_context(request, row)
        return super().render_change_form(request, context, *args, **kwargs)


class OwnedAdmin[Row: Model](IdLookupAdmin[Row]):
    """An admin that hides other users' rows: lists omit them and their pages report a missing object."""

    list_per_page = 50
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER  # Each facet would count every row.
    list_select_related: ClassVar[bool | list[str]] = ["user"]
    owner_field = "user"
    page_title = ""  # The title of the list page. Defaults to the model's plural name.

    def get_queryset(self, request: HttpRequest) -> QuerySet[Row]:
        return self.filter_visible(request, super().get_queryset(request))

    def filter_visible(self, request: HttpRequest, rows: QuerySet[Row]) -> QuerySet[Row]:
        """Restrict a queryset to the rows that the user may see."""
        return visible_to(current_user(request), rows)

    def get_or_404(self, request: HttpRequest, object_id: str | UUID) -> Row:
        """Return the row with this id, or raise Http404 if it does not exist or the user cannot see it."""
        found = self.get_object(request, str(object_id))
        if found is None:
            raise Http404(f"There is no {self.opts.verbose_name} {object_id}.")
        return found

    def with_row(self, view: views.View) -> views.View:
        """Wrap a view so that it receives the row identified by the URL instead of its id."""

        def wrapped(request: HttpRequest, object_id: UUID) -> HttpResponseBase:
            return view(request, self.get_or_404(request, object_id))

        return wrapped

    def row_path(self, name: str, view: views.View, *, post: bool = True) -> URLPattern:
        """Return the URL pattern `<id>/<name>/` for a view that takes the request and the row.

        The view accepts only POST unless `post` is false.
        """
        view = self.with_row(view)
        return self.list_path(f"<uuid:object_id>/{name}/", name, require_POST(view) if post else view)

    def action_path(self, name: str, act: Callable[[HttpRequest, Row], str]) -> URLPattern:
        """Return the POST-only URL pattern `<id>/<name>/` for a button on a row's detail page.

        The view calls `act`, shows the success message that it returns or the error that it raises, and
        redirects back to the detail page.
        """

        def view(request: HttpRequest, row: Row) -> HttpResponseBase:
            with views.report_errors(request):
                messages.success(request, act(request, row))
            return redirect(self.detail_url(row))

        return self.row_path(name, view)

    def list_path(self, route: str, name: str, view: views.View) -> URLPattern:
        """Return the URL pattern, named `<app>_<model>_<name>`, for a view below the list's URL."""
        return path(route, self.admin_site.admin_view(view), name=self.url_name(name).removeprefix("admin:"))

    def url_name(self, page: str) -> str:
        """Return the name to reverse for one of this model's admin pages, such as "changelist"."""
        return f"admin:{self.opts.app_label}_{self.opts.model_name}_{page}"

    def detail_url(self, row: Row) -> str:
        return reverse(self.url_name("change"), args=[row.pk])

    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> Any:
        title = {"title": self.page_title or str(self.opts.verbose_name_plural).capitalize()}
        empty = views.EMPTY_LIST_MESSAGES.get(self.opts.model_name or "", "There is nothing here yet.")
        return super().changelist_view(request, title | {"nothing_yet": empty} | (extra_context or {}))

    def has_module_permission(self, request: HttpRequest) -> bool:
        return can_access_admin(request)

    def has_view_permission(self, request: HttpRequest, obj: Row | None = None) -> bool:
        return can_access_admin(request) and self.is_visible(request, obj)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return has_role(request, Role.ADMIN)

    def has_change_permission(self, request: HttpRequest, obj: Row | None = None) -> bool:
        return has_role(request, Role.ADMIN) and self.is_visible(request, obj)

    def has_delete_permission(self, request: HttpRequest, obj: Row | None = None) -> bool:
        return has_role(request, Role.ADMIN) and self.is_visible(request, obj)

    def get_actions(
        self, request: HttpRequest, action_location: ActionLocation = ActionLocation.CHANGE_LIST
    ) -> Any:
        """Return only the actions that the admin site allows for the user's role."""
        site: Any = self.admin_site
        model = f"{self.opts.app_label}_{self.opts.model_name}"
        offered = super().get_actions(request, action_location)
        return {name: each for name, each in offered.items() if site.may_act(request, model, name)}

    def get_action_choices(
        self,
        request: HttpRequest,
        default_choices: Any = None,
        action_location: ActionLocation = ActionLocation.CHANGE_LIST,
    ) -> Any:
        default_choices = default_choices or [("", "Select an action")]
        return super().get_action_choices(request, default_choices, action_location)

    def action_checkbox(self, obj: Row) -> SafeString:
        """Render a list row's selection checkbox as Django does, but without two templates per row."""
        return format_html(
            '<input type="checkbox" name="{}" value="{}" class="action-select" '
            'aria-label="Select this object for an action - {}">',
            ACTION_CHECKBOX_NAME,
            obj.pk,
            str(obj),
        )

    def is_visible(self, request: HttpRequest, obj: Row | None) -> bool:
        user = current_user(request)
        return obj is None or user.is_superuser or getattr(obj, "user_id", None) == user.pk

    def lookup_allowed(self, lookup: str, value: Any, request: HttpRequest) -> bool:
        """Return whether a query string lookup is allowed: only those of the list's own filters are.

        Arbitrary lookups would let a user guess hidden values one character at a time.
        """
        name, _, how = lookup.partition("__")
        offered = {_filter_parameter(entry) for entry in self.get_list_filter(request)}
        if name not in offered or how not in ALLOWED_LOOKUPS or "\0" in str(value):
            return False
        return super().lookup_allowed(lookup, value, request)

    def get_list_display(self, request: HttpRequest) -> list[Any]:
        """Return the list columns, without action buttons for users below the operator role.

        Superusers also get an owner column if other users exist.
        """
        columns: list[Any] = list(super().get_list_display(request))
        if issubclass(self.model, Configurable):
            columns = [_marked_name if name == "name" else name for name in columns]
        if not has_role(request, Role.OPERATOR):
            columns = [name for name in columns if name not in BUTTON_COLUMNS]
        if self._shows_owner(request) and User.objects.exclude(pk=current_user(request).pk).exists():
            columns.insert(-1 if columns[-1] == "buttons" else len(columns), "owner")
        return columns

    @admin.display(description="owner", ordering="user")
    def owner(self, row: Any) -> str:
        return owner_label(row.user) if row.user_id else "shared"

    def get_list_filter(self, request: HttpRequest) -> list[Any]:
        filters: list[Any] = list(super().get_list_filter(request))
        return [*filters, (self.owner_field, OwnerFilter)] if self._shows_owner(request) else filters

    def _shows_owner(self, request: HttpRequest) -> bool:
        return bool(self.owner_field) and current_user(request).is_superuser


class EditableAdmin[Row: Model](OwnedAdmin[Row]):
    """An admin whose rows are edited with a model form that has `owner` and `request` attributes."""

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        form: Any = super().get_form(request, obj, change, **kwargs)
        form.request = request  # The class is created for this request.
        if "form" not in kwargs:  # A substitute form for read-only pages needs no owner.
            form.owner = obj.user if obj is not None else current_user(request)
        return form

    def test_after_save(self, request: HttpRequest, test: Callable[[], object]) -> None:
        """Run a connection test once the row is committed. Its result replaces Django's success message.

        This reports wrong credentials immediately. The row is saved regardless, because the server may only
        be temporarily unreachable.
        """
        setattr(request, TEST_FOLLOWS, True)
        transaction.on_commit(test)

    def message_user(self, request: HttpRequest, *args: Any, **kwargs: Any) -> None:
        if not getattr(request, TEST_FOLLOWS, False):
            super().message_user(request, *args, **kwargs)

    def record_saved(
        self, request: HttpRequest, obj: Row, form: ModelForm[Row], change: bool, audited: Collection[str]
    ) -> None:
        """Write the audit log entry for a saved row, with old and new values for the `audited` fields."""
        changes = views.form_changes(form, audited) if change else {}
        record_action(current_user(request), "change" if change else "add", obj, **changes)

    def response_post_save_add(self, request: HttpRequest, obj: Row) -> HttpResponseRedirect:
        """Redirect to the row's page, where it can be tested and where test results are shown."""
        return redirect(self.detail_url(obj))

    response_post_save_change = response_post_save_add

    def confirm_delete(
        self,
        request: HttpRequest,
        row: Row,
        plan: Confirmation,
        done: str,
        delete: Callable[..., None] | None = None,
    ) -> Any:
        """Ask for confirmation, then delete the row, log that, and show the message `done` on the list.

        `delete` is the service that deletes and logs the row, if there is one.
        """

        def destroy() -> HttpResponseBase:
            with views.report_errors(request):
                (delete or _delete_row)(row, by=current_user(request))
                messages.success(request, done)
            return redirect(self.url_name("changelist"))

        return confirm_action(self, request, plan, destroy, back=self.detail_url(row))


class ReadOnlyAdmin[Row: Model](OwnedAdmin[Row]):
    """An admin without add, change or delete permissions. Operations are offered as separate actions."""

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Row | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Row | None = None) -> bool:
        return False


class LongListAdmin[Row: Model](ReadOnlyAdmin[Row]):
    """An admin for job lists, which can have hundreds of thousands of rows. Jobs can be cancelled.

    A search matches an id prefix in all rows, but matches text only in the newest rows.
    """

    sortable_by: ClassVar[tuple[str, ...]] = ("about", "started")
    name_field: ClassVar[str] = ""  # The field that identifies a job in messages. Default: `str(row)`.

    @admin.action(description="Cancel")
    def cancel(self, request: HttpRequest, chosen: Iterable[Row]) -> None:
        by = current_user(request)
        views.apply_to_rows(
            request, chosen, lambda row: cancel_job(row.pk, by=by), "cancelled", self.name_field
        )

    def cancel_view(self, request: HttpRequest, row: Row) -> HttpResponseBase:
        self.cancel(request, [row])
        return redirect(self.detail_url(row))

    def get_urls(self) -> list[URLPattern]:
        return [self.row_path("cancel", self.cancel_view), *super().get_urls()]

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Row], search_term: str
    ) -> tuple[QuerySet[Row], bool]:
        if not search_term:
            return queryset, False
        if ids := id_prefix_range(search_term):
            found = queryset.filter(pk__range=ids)
            if found.exists():
                return found, False
        if since := search_cutoff(visible_to(current_user(request), self.model._default_manager.all())):
            queryset = queryset.filter(created_at__gte=since)
        return super().get_search_results(request, queryset, search_term)
