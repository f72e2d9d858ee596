apiVersion: v2
name: @NAME@
description: A secured cluster of @PROGRAM@ that forms, grows and heals by itself, with backups and monitoring
type: application
version: 1.0.0
kubeVersion: ">=1.30.0-0"
