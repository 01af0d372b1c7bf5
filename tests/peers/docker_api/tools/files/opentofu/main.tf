terraform {
  required_providers {
    # The name under which conda-forge installs kreuzwerker/docker.
    docker = { source = "registry.terraform.io/hashicorp/docker" }
  }
}

variable "image" {}
variable "publish_mode" {}
variable "word" {}

locals {
  serve = "trap 'exit 0' TERM; httpd -h /www; sleep 1000 & wait"
}

resource "docker_image" "busybox" {
  name         = var.image
  keep_locally = true
}

resource "docker_network" "local" {
  name = "tofu-local"
}

resource "docker_volume" "data" {
  name = "tofu-data"
}

resource "docker_container" "web" {
  name    = "tofu-container"
  image   = docker_image.busybox.image_id
  command = ["sh", "-c", local.serve]
  restart = "unless-stopped"
  wait    = true

  networks_advanced {
    name    = docker_network.local.name
    aliases = ["web"]
  }
  ports {
    internal = 80
    external = 8101
  }
  volumes {
    volume_name    = docker_volume.data.name
    container_path = "/data"
  }
  upload {
    file    = "/www/word"
    content = "${var.word}\n"
  }
  healthcheck {
    test     = ["CMD", "wget", "-qO-", "127.0.0.1/word"]
    interval = "1s"
  }
}

resource "docker_network" "overlay" {
  name   = "tofu-overlay"
  driver = "overlay"
}

resource "docker_secret" "password" {
  name = "tofu-password"
  data = base64encode("hush\n")
}

resource "docker_config" "word" {
  name = "tofu-${var.word}"
  data = base64encode("${var.word}\n")

  lifecycle {
    create_before_destroy = true
  }
}

resource "docker_service" "web" {
  name = "tofu-service"

  task_spec {
    container_spec {
      image   = docker_image.busybox.repo_digest
      command = ["sh", "-c", local.serve]

      secrets {
        secret_id   = docker_secret.password.id
        secret_name = docker_secret.password.name
        file_name   = "password"
      }
      configs {
        config_id   = docker_config.word.id
        config_name = docker_config.word.name
        file_name   = "/www/word"
      }
    }
    networks_advanced {
      id = docker_network.overlay.id
    }
  }
  endpoint_spec {
    ports {
      target_port    = 80
      published_port = 8102
      publish_mode   = var.publish_mode
    }
  }
  converge_config {
    delay   = "1s"
    timeout = "2m"
  }
}
