# Tested with Helm 3.16.4 and 4.2.0.
apiVersion: v2
name: framegate
description: A framegate cluster that stores its log in NATS JetStream
type: application
version: 0.1.5
appVersion: "0.1.5"
kubeVersion: ">=1.25.0-0"
