apiVersion: v2
name: flotilla
description: One Flotilla cluster, with its storage nodes, placement drivers and syncers
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.25.0-0"
