from django.contrib import admin
from django.urls import include, path
from django.views.generic import RedirectView

admin.autodiscover()

handler500 = "dashboard.views.broken.broken"
urlpatterns = [
    path("", RedirectView.as_view(url="/admin/")),
    path("", include("dashboard.urls")),  # before the admin, which answers for all that is below it
    path("admin/", admin.site.urls),
]
