  @NODE@:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: @NODE@
      RINGWORK__CLUSTER__ADVERTISE: @NODE@:8099
    ports:
      - 127.0.0.1:@PORT@:8098
      - 127.0.0.1:@PROTOBUF_PORT@:8087 #?kv
    volumes: ["@NODE@:/var/lib/@NAME@"]
