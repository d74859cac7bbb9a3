apiVersion: v2
name: pgbr
description: Backups, restores and point-in-time recovery for PostgreSQL
type: application
version: 2.0.0
appVersion: "2.0.0"
