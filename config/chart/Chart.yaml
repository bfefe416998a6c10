apiVersion: v2
name: kv
description: A Redis-compatible, replicated key-value store that keeps acknowledged writes
type: application
version: 0.1.7
appVersion: 0.1.7
# The backup job has a podFailurePolicy.
kubeVersion: ">= 1.26.0-0"
