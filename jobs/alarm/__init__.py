"""Anomaly alerts (alarms) for backups that contain much less than earlier ones.

The last backup before the anomaly is pinned until a user acknowledges the alarm.
"""
