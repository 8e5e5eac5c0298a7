terraform {
  required_providers {
    kubernetes = {
      source = "registry.terraform.io/hashicorp/kubernetes"
    }
  }
}

provider "kubernetes" {
  config_path = "kubeconfig"
}

variable "colour" {
  type    = string
  default = "blue"
}

resource "kubernetes_namespace_v1" "shop" {
  metadata {
    name = "shop"
  }
}

locals {
  namespace = kubernetes_namespace_v1.shop.metadata[0].name
  labels    = { app = "web" }
}

resource "kubernetes_secret_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  data = { PASSWORD = "example" }
}

resource "kubernetes_deployment_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }

  spec {
    replicas = 2
    # Keeps the apply waiting until the master is dead.
    min_ready_seconds = 10

    selector {
      match_labels = local.labels
    }

    template {
      metadata {
        labels = local.labels
      }

      spec {
        termination_grace_period_seconds = 1

        container {
          name    = "web"
          image   = "xebec.local/busybox:1"
          command = ["sleep", "86400"]

          env {
            name  = "COLOUR"
            value = var.colour
          }

          env_from {
            secret_ref {
              name = kubernetes_secret_v1.web.metadata[0].name
            }
          }
        }
      }
    }
  }
}

resource "kubernetes_service_v1" "web" {
  metadata {
    name      = kubernetes_deployment_v1.web.metadata[0].name
    namespace = local.namespace
  }

  spec {
    type     = "NodePort"
    selector = local.labels

    port {
      port = 80
    }
  }
}

# Unlike the others, it reads the OpenAPI document and uses server-side apply.
resource "kubernetes_manifest" "budget" {
  manifest = {
    apiVersion = "policy/v1"
    kind       = "PodDisruptionBudget"
    metadata   = { name = kubernetes_deployment_v1.web.metadata[0].name, namespace = local.namespace }
    spec       = { maxUnavailable = 1, selector = { matchLabels = local.labels } }
  }
}
