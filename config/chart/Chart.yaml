apiVersion: v2
name: kv
description: A Redis-compatible, replicated key-value store that keeps acknowledged writes
type: application
version: 0.1.8
appVersion: 0.1.8
# The backup job has a podFailurePolicy.
kubeVersion: ">= 1.26.0-0"
