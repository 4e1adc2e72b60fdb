apiVersion: v2
name: revstore
description: An etcd-compatible key-value store
version: 0.5.0
appVersion: 0.5.0
