apiVersion: v2
name: ciro-coordinator
description: Nodes and workers of a peer-to-peer coordinator for a decentralized compute network
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
