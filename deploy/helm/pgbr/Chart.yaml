apiVersion: v2
name: pgbr
description: Backups, restores and point-in-time recovery for PostgreSQL
type: application
version: 1.5.0
appVersion: "1.5.0"
