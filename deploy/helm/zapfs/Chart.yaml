apiVersion: v2
name: zapfs
description: An S3-compatible object store, deployed as a self-healing cluster or as a single server
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.27.0-0"
keywords: [s3, object storage]
annotations:
  artifacthub.io/license: Apache-2.0
