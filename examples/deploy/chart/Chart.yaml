apiVersion: v2
name: revstore
description: An etcd-compatible key-value store
version: 0.8.0
appVersion: 0.8.0
