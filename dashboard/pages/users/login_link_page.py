"""The page behind a one-time login link, on which the user sets a password."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.views import PasswordResetConfirmView
from django.http import HttpResponse
from django.urls import reverse_lazy

from dashboard.accounts import login, password, second_factor
from dashboard.accounts.login_link import link_tokens
from dashboard.pages.users.login_pages import check_code, status_for
from jobs.access.roles import is_team_account


class LoginLinkView(PasswordResetConfirmView):
    template_name = "users/login_link.html"
    token_generator = link_tokens
    success_url = reverse_lazy("admin:index")

    def get_form(self, form_class: Any = None) -> Any:
        form = super().get_form(form_class)
        form.fields["new_password1"].widget.attrs["autofocus"] = True
        return form

    def get_context_data(self, **context: Any) -> dict[str, Any]:
        found = super().get_context_data(**context)
        return found | {"needs_code": self.validlink and second_factor.is_enabled(found["form"].user)}

    def form_valid(self, form: Any) -> HttpResponse:
        """Check the second factor, set the password, log in and end the user's other sessions."""
        needs_code = second_factor.is_enabled(form.user)
        if needs_code:
            try:
                check_code(self.request, form.user)
            except second_factor.CodeRejected as error:
                context = self.get_context_data(form=form, code_error=str(error))
                return self.render_to_response(context, status=status_for(error))
        answer = super().form_valid(form)
        login.start_session(self.request, form.user, verified=needs_code)
        password.finish_password_change(self.request, form.user, "set password")
        return answer

    def get_user(self, uidb64: str) -> Any:
        user: Any = super().get_user(uidb64)
        return user if user is not None and user.is_active and not is_team_account(user) else None
