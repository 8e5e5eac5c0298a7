apiVersion: v2
name: notebook
description: A web server that keeps its pages on a persistent volume. Shows a StatefulSet, hooks and a CRD.
type: application
version: 0.1.0
