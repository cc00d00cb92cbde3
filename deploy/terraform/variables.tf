variable "endpoint" {
  description = "The URL of a router's regional listener: router_regional in cluster.json. Any other endpoint applies the settings of all replicas to one of them."
  type        = string
}

variable "region" {
  description = "The region in which the table is created."
  type        = string
  default     = "us-east-1"
}

variable "replicas" {
  description = "The other regions of the table, each with the settings of its replica."
  type = map(object({
    point_in_time_recovery = optional(bool, false)
  }))
  default = {
    "eu-west-1"      = { point_in_time_recovery = true }
    "ap-northeast-1" = {}
  }
}

variable "tags" {
  description = "The tags of the table and its replicas."
  type        = map(string)
  default     = { team = "shop" }
}
