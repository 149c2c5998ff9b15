apiVersion: v2
name: tiercast
description: A Tiercast cluster, whose applications log in with their service accounts
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.28.0-0"
