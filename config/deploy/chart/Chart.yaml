apiVersion: v2
name: ringwork
description: A secured cluster of ringwork that forms, grows and heals by itself, with backups and monitoring
type: application
version: 1.0.0
kubeVersion: ">=1.30.0-0"
