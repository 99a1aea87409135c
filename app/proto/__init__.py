"""gRPC messages of the control plane. control_pb2.py and control_pb2.pyi are generated from control.proto by
`python -m tests.support.generated_proto`, which tests/unit/test_proto.py checks."""
