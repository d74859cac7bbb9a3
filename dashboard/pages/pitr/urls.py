"""The URLs of the pages for point-in-time recovery, below /admin/pitr/."""

from django.contrib import admin
from django.urls import path

from dashboard.pages.pitr import recovery, views

guarded = admin.site.admin_view

urlpatterns = [
    path("", guarded(views.server_list), name="pitr-list"),
    path("enable/<uuid:database_id>/", guarded(views.enable_page), name="pitr-enable"),
    path("dismiss/<uuid:database_id>/", guarded(views.dismiss_move), name="pitr-dismiss"),
    path("dismiss-job/<uuid:job_id>/", guarded(views.dismiss_suspect_job), name="pitr-dismiss-job"),
    path("<uuid:server_id>/", guarded(views.server_page), name="pitr-server"),
    path("<uuid:server_id>/recover/", guarded(recovery.recovery_page), name="pitr-recover"),
    path("<uuid:server_id>/transactions/", guarded(views.transactions_page), name="pitr-transactions"),
    path("<uuid:server_id>/settings/", guarded(views.settings_page), name="pitr-settings"),
    path("<uuid:server_id>/base-backup/", guarded(views.start_base_backup), name="pitr-base-backup"),
    path("<uuid:server_id>/resume-incrementals/", guarded(views.resume), name="pitr-resume"),
    path("<uuid:server_id>/routine/", guarded(views.change_routine), name="pitr-routine"),
    path("<uuid:server_id>/drill/", guarded(views.start_drill), name="pitr-drill"),
    path("<uuid:server_id>/disable/", guarded(views.disable_page), name="pitr-disable"),
    path("<uuid:server_id>/delete/", guarded(views.delete_page), name="pitr-delete"),
]
