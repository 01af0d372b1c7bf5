# docs/guides/aws.md explains this template. `python -m pyswarm.deploy.aws.refresh` regenerates both UserData blocks.
# It exceeds the 51,200 bytes that CloudFormation accepts inline, so it must be read from S3.
# A template has no loops, so lists are numbered parameters.
AWSTemplateFormatVersion: "2010-09-09"
Description: A pyswarm cluster in its own VPC, with managers and workers across three zones

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: Required}
        Parameters: [Package, PackageSha256, SshPublicKey, AdminFrom1, AutoReplace]
      - Label: {default: Machines}
        Parameters: [Managers, Workers, ManagerSize, WorkerSize1, WorkerSize2, WorkerSize3, WorkerSize4, Spot, DiskGiB, StopAfterSeconds]

Parameters:
  Package:
    Description: The .deb or tarball from `make package`, as https://... or s3://bucket/key in this region
    Type: String
    AllowedPattern: '(https?://[A-Za-z0-9._~:/?#@!&()*+,;=%-]+|s3://[a-z0-9.-]+/[A-Za-z0-9._~/+=-]+)'
  PackageSha256: {Type: String, AllowedPattern: "[0-9a-f]{64}", Description: Package checksum from SHA256SUMS}
  SshPublicKey: {Type: String, AllowedPattern: "ssh-(ed25519|rsa) .+", Description: The content of an OpenSSH .pub file}
  AdminFrom1: {Type: String, AllowedPattern: '([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2}', Description: "CIDR allowed to use ssh, such as 203.0.113.7/32"}
  AdminFrom2: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  AdminFrom3: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  AdminFrom4: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Publish1: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?', Description: "A port to open: 443, 8000-8100, 53/udp"}
  Publish2: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?'}
  Publish3: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?'}
  Publish4: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?'}
  Publish5: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?'}
  Publish6: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}(-[0-9]{1,5})?(/tcp|/udp)?)?'}
  PublishFrom1: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?', Description: CIDR allowed to reach all of Publish1 to Publish6}
  PublishFrom2: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  PublishFrom3: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  PublishFrom4: {Type: String, Default: "", AllowedPattern: '(([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress1: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?', Description: "Ports with a source of their own, as PROTOCOL,FIRST,LAST,CIDR: tcp,443,443,0.0.0.0/0"}
  Ingress2: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress3: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress4: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress5: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress6: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress7: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress8: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress9: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress10: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress11: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Ingress12: {Type: String, Default: "", AllowedPattern: '((tcp|udp),[0-9]{1,5},[0-9]{1,5},([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2})?'}
  Listener1: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?', Description: "A published port for a load balancer, and the TCP port of its health check: 443/TCP/443, 53/TCP_UDP/53, 53/UDP/22"}
  Listener2: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?'}
  Listener3: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?'}
  Listener4: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?'}
  Listener5: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?'}
  Listener6: {Type: String, Default: "", AllowedPattern: '([0-9]{1,5}/(TCP|UDP|TCP_UDP)/[0-9]{1,5})?'}
  Registries: {Type: String, Default: "", AllowedPattern: '[a-z0-9.,-]*', Description: "Hosts of ECR registries to pull from, separated by commas"}
  Repositories:
    Description: Required with Registries. The ARNs of the repositories that nodes may pull from, separated by commas
    Type: String
    Default: "*"
    AllowedPattern: '(\*|arn:[a-z0-9.,:/*_-]+)?'
  Managers: {Type: Number, Default: 3, MinValue: 1, MaxValue: 7, Description: "1, 3, 5 or 7"}
  Workers: {Type: Number, Default: 2, MinValue: 0, MaxValue: 5000}
  ManagerSize: {Type: String, Default: t3.medium}
  WorkerSize1: {Type: String, Default: t3.medium, Description: Instance type of workers. Set WorkerSize2 to WorkerSize4 to give spot more types to choose from}
  WorkerSize2: {Type: String, Default: ""}
  WorkerSize3: {Type: String, Default: ""}
  WorkerSize4: {Type: String, Default: ""}
  Spot: {Type: String, Default: "false", AllowedValues: ["false", "true"], Description: Whether workers are spot machines. A later change may replace the workers and delete their volumes}
  DiskGiB: {Type: Number, Default: 30, MinValue: 10, MaxValue: 16384, Description: Size of a worker's disk and a manager's data volume}
  AutoReplace:
    Description: Choose false for a new cluster. With true, STOPPING A MACHINE DELETES IT AND ITS VOLUMES, because AWS replaces stopped and failed machines. After a change to true, resume the groups' suspended processes
    Type: String
    # No default: a stack that predates this parameter has behaved as with true, which a new one must not get unasked.
    AllowedValues: ["false", "true"]
  StopAfterSeconds: {Type: String, Default: "0", AllowedPattern: "0|[1-9][0-9]{3,6}", Description: "How long a machine runs after each start; 0 for no limit"}
  InstanceProfile:
    Description: The name of an existing profile for all machines, so that no IAM resource is created. Workers can then read the managers' token. Never change it
    Type: String
    Default: ""
    AllowedPattern: '[A-Za-z0-9_+=,.@-]*'
  FunctionRole: {Type: String, Default: "", Description: Required with InstanceProfile. The ARN of an existing role for the stack's Lambda functions}
  Image:
    Description: Must match the package's CPU architecture
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Default: /aws/service/debian/release/12/latest/amd64
  RootDevice: {Type: String, Default: /dev/xvda, Description: Root device of the image; Ubuntu uses /dev/sda1}
  Network:
    Description: The first two octets of the machines' addresses, 10.0 to 10.127. Containers get 10.128.0.0/9. Never change it
    Type: String
    Default: "10.0"
    AllowedPattern: '10\.([1-9]?[0-9]|1[01][0-9]|12[0-7])'
  Zone1: {Type: String, Default: "", Description: Empty for the region's first zone. Never change zones}
  Zone2: {Type: String, Default: ""}
  Zone3: {Type: String, Default: "", Description: If the region has only two zones then repeat one of them}

Rules:
  PortsSayWhoMayConnect:
    RuleCondition: !Equals [!Ref PublishFrom1, ""]
    Assertions:
      - AssertDescription: Ports need PublishFrom1; 0.0.0.0/0 allows all
        Assert: !And [!Equals [!Ref Publish1, ""], !Equals [!Ref Publish2, ""], !Equals [!Ref Publish3, ""], !Equals [!Ref Publish4, ""], !Equals [!Ref Publish5, ""], !Equals [!Ref Publish6, ""]]
  RegistriesNameTheirRepositories:
    RuleCondition: !Equals [!Ref Repositories, ""]
    Assertions:
      - AssertDescription: Registries need Repositories, such as arn:aws:ecr:REGION:ACCOUNT:repository/*
        Assert: !Equals [!Ref Registries, ""]
  StoppingKeepsDisks:
    RuleCondition: !Not [!Equals [!Ref StopAfterSeconds, "0"]]
    Assertions:
      - AssertDescription: StopAfterSeconds would delete machines with AutoReplace or Spot
        Assert: !And [!Equals [!Ref AutoReplace, "false"], !Equals [!Ref Spot, "false"]]
  ProfileNeedsFunctionRole:
    RuleCondition: !Equals [!Ref FunctionRole, ""]
    Assertions:
      - AssertDescription: InstanceProfile needs FunctionRole
        Assert: !Equals [!Ref InstanceProfile, ""]
  FunctionRoleNeedsProfile:
    RuleCondition: !Equals [!Ref InstanceProfile, ""]
    Assertions:
      - AssertDescription: FunctionRole needs InstanceProfile
        Assert: !Equals [!Ref FunctionRole, ""]

Conditions:
  IsInS3: !Equals [!Select [0, !Split ["://", !Ref Package]], s3]
  IsSpot: !Equals [!Ref Spot, "true"]
  RetainsMachines: !Equals [!Ref AutoReplace, "false"]
  RebalancesSpot: !And [!Condition IsSpot, !Not [!Condition RetainsMachines]]
  CreatesRoles: !Equals [!Ref FunctionRole, ""]
  CreatesRetainerRole: !And [!Condition CreatesRoles, !Condition RetainsMachines]
  HasAdminFrom2: !Not [!Equals [!Ref AdminFrom2, ""]]
  HasAdminFrom3: !Not [!Equals [!Ref AdminFrom3, ""]]
  HasAdminFrom4: !Not [!Equals [!Ref AdminFrom4, ""]]
  HasPublish1: !Not [!Equals [!Ref Publish1, ""]]
  HasPublish2: !Not [!Equals [!Ref Publish2, ""]]
  HasPublish3: !Not [!Equals [!Ref Publish3, ""]]
  HasPublish4: !Not [!Equals [!Ref Publish4, ""]]
  HasPublish5: !Not [!Equals [!Ref Publish5, ""]]
  HasPublish6: !Not [!Equals [!Ref Publish6, ""]]
  HasPublishFrom1: !Not [!Equals [!Ref PublishFrom1, ""]]
  HasPublishFrom2: !Not [!Equals [!Ref PublishFrom2, ""]]
  HasPublishFrom3: !Not [!Equals [!Ref PublishFrom3, ""]]
  HasPublishFrom4: !Not [!Equals [!Ref PublishFrom4, ""]]
  HasIngress1: !Not [!Equals [!Ref Ingress1, ""]]
  HasIngress2: !Not [!Equals [!Ref Ingress2, ""]]
  HasIngress3: !Not [!Equals [!Ref Ingress3, ""]]
  HasIngress4: !Not [!Equals [!Ref Ingress4, ""]]
  HasIngress5: !Not [!Equals [!Ref Ingress5, ""]]
  HasIngress6: !Not [!Equals [!Ref Ingress6, ""]]
  HasIngress7: !Not [!Equals [!Ref Ingress7, ""]]
  HasIngress8: !Not [!Equals [!Ref Ingress8, ""]]
  HasIngress9: !Not [!Equals [!Ref Ingress9, ""]]
  HasIngress10: !Not [!Equals [!Ref Ingress10, ""]]
  HasIngress11: !Not [!Equals [!Ref Ingress11, ""]]
  HasIngress12: !Not [!Equals [!Ref Ingress12, ""]]
  HasListener1: !Not [!Equals [!Ref Listener1, ""]]
  HasListener2: !Not [!Equals [!Ref Listener2, ""]]
  HasListener3: !Not [!Equals [!Ref Listener3, ""]]
  HasListener4: !Not [!Equals [!Ref Listener4, ""]]
  HasListener5: !Not [!Equals [!Ref Listener5, ""]]
  HasListener6: !Not [!Equals [!Ref Listener6, ""]]
  HasLoadBalancer: !Or [!Condition HasListener1, !Condition HasListener2, !Condition HasListener3, !Condition HasListener4, !Condition HasListener5, !Condition HasListener6]
  HasRegistries: !Not [!Equals [!Ref Registries, ""]]
  HasWorkerSize2: !Not [!Equals [!Ref WorkerSize2, ""]]
  HasWorkerSize3: !Not [!Equals [!Ref WorkerSize3, ""]]
  HasWorkerSize4: !Not [!Equals [!Ref WorkerSize4, ""]]
  HasZone1: !Not [!Equals [!Ref Zone1, ""]]
  HasZone2: !Not [!Equals [!Ref Zone2, ""]]
  HasZone3: !Not [!Equals [!Ref Zone3, ""]]
  RepeatsZone2: !And [!Condition HasZone2, !Equals [!Ref Zone2, !Ref Zone1]]
  RepeatsZone3: !And [!Condition HasZone3, !Or [!Equals [!Ref Zone3, !Ref Zone1], !Equals [!Ref Zone3, !Ref Zone2]]]

Resources:
  # Machines have public addresses: three NAT gateways would cost about as much as the managers.
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Sub ${Network}.0.0/16
      EnableDnsHostnames: true
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Gateway:
    Type: AWS::EC2::InternetGateway
    Properties:
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Attachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: {VpcId: !Ref Vpc, InternetGatewayId: !Ref Gateway}
  Routes:
    Type: AWS::EC2::RouteTable
    Properties:
      VpcId: !Ref Vpc
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  WayOut:
    Type: AWS::EC2::Route
    DependsOn: Attachment
    Properties: {RouteTableId: !Ref Routes, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref Gateway}
  Subnet1:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub ${Network}.0.0/18
      AvailabilityZone: !If [HasZone1, !Ref Zone1, !Select [0, !GetAZs ""]]
      MapPublicIpOnLaunch: true
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Routes1:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Subnet1, RouteTableId: !Ref Routes}
  Subnet2:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub ${Network}.64.0/18
      AvailabilityZone: !If [HasZone2, !Ref Zone2, !Select [1, !GetAZs ""]]
      MapPublicIpOnLaunch: true
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Routes2:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Subnet2, RouteTableId: !Ref Routes}
  Subnet3:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub ${Network}.128.0/18
      AvailabilityZone: !If [HasZone3, !Ref Zone3, !Select [2, !GetAZs ""]]
      MapPublicIpOnLaunch: true
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Routes3:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Subnet3, RouteTableId: !Ref Routes}

  Nodes:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The machines of a pyswarm cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Ref AdminFrom1}
        - !If [HasAdminFrom2, {IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Ref AdminFrom2}, !Ref AWS::NoValue]
        - !If [HasAdminFrom3, {IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Ref AdminFrom3}, !Ref AWS::NoValue]
        - !If [HasAdminFrom4, {IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Ref AdminFrom4}, !Ref AWS::NoValue]
        # Inline rules are changed in place, so they need no stable slots, and can change in a failed stack.
        - !If [HasIngress1, {IpProtocol: !Select [0, !Split [",", !Ref Ingress1]], FromPort: !Select [1, !Split [",", !Ref Ingress1]], ToPort: !Select [2, !Split [",", !Ref Ingress1]], CidrIp: !Select [3, !Split [",", !Ref Ingress1]]}, !Ref AWS::NoValue]
        - !If [HasIngress2, {IpProtocol: !Select [0, !Split [",", !Ref Ingress2]], FromPort: !Select [1, !Split [",", !Ref Ingress2]], ToPort: !Select [2, !Split [",", !Ref Ingress2]], CidrIp: !Select [3, !Split [",", !Ref Ingress2]]}, !Ref AWS::NoValue]
        - !If [HasIngress3, {IpProtocol: !Select [0, !Split [",", !Ref Ingress3]], FromPort: !Select [1, !Split [",", !Ref Ingress3]], ToPort: !Select [2, !Split [",", !Ref Ingress3]], CidrIp: !Select [3, !Split [",", !Ref Ingress3]]}, !Ref AWS::NoValue]
        - !If [HasIngress4, {IpProtocol: !Select [0, !Split [",", !Ref Ingress4]], FromPort: !Select [1, !Split [",", !Ref Ingress4]], ToPort: !Select [2, !Split [",", !Ref Ingress4]], CidrIp: !Select [3, !Split [",", !Ref Ingress4]]}, !Ref AWS::NoValue]
        - !If [HasIngress5, {IpProtocol: !Select [0, !Split [",", !Ref Ingress5]], FromPort: !Select [1, !Split [",", !Ref Ingress5]], ToPort: !Select [2, !Split [",", !Ref Ingress5]], CidrIp: !Select [3, !Split [",", !Ref Ingress5]]}, !Ref AWS::NoValue]
        - !If [HasIngress6, {IpProtocol: !Select [0, !Split [",", !Ref Ingress6]], FromPort: !Select [1, !Split [",", !Ref Ingress6]], ToPort: !Select [2, !Split [",", !Ref Ingress6]], CidrIp: !Select [3, !Split [",", !Ref Ingress6]]}, !Ref AWS::NoValue]
        - !If [HasIngress7, {IpProtocol: !Select [0, !Split [",", !Ref Ingress7]], FromPort: !Select [1, !Split [",", !Ref Ingress7]], ToPort: !Select [2, !Split [",", !Ref Ingress7]], CidrIp: !Select [3, !Split [",", !Ref Ingress7]]}, !Ref AWS::NoValue]
        - !If [HasIngress8, {IpProtocol: !Select [0, !Split [",", !Ref Ingress8]], FromPort: !Select [1, !Split [",", !Ref Ingress8]], ToPort: !Select [2, !Split [",", !Ref Ingress8]], CidrIp: !Select [3, !Split [",", !Ref Ingress8]]}, !Ref AWS::NoValue]
        - !If [HasIngress9, {IpProtocol: !Select [0, !Split [",", !Ref Ingress9]], FromPort: !Select [1, !Split [",", !Ref Ingress9]], ToPort: !Select [2, !Split [",", !Ref Ingress9]], CidrIp: !Select [3, !Split [",", !Ref Ingress9]]}, !Ref AWS::NoValue]
        - !If [HasIngress10, {IpProtocol: !Select [0, !Split [",", !Ref Ingress10]], FromPort: !Select [1, !Split [",", !Ref Ingress10]], ToPort: !Select [2, !Split [",", !Ref Ingress10]], CidrIp: !Select [3, !Split [",", !Ref Ingress10]]}, !Ref AWS::NoValue]
        - !If [HasIngress11, {IpProtocol: !Select [0, !Split [",", !Ref Ingress11]], FromPort: !Select [1, !Split [",", !Ref Ingress11]], ToPort: !Select [2, !Split [",", !Ref Ingress11]], CidrIp: !Select [3, !Split [",", !Ref Ingress11]]}, !Ref AWS::NoValue]
        - !If [HasIngress12, {IpProtocol: !Select [0, !Split [",", !Ref Ingress12]], FromPort: !Select [1, !Split [",", !Ref Ingress12]], ToPort: !Select [2, !Split [",", !Ref Ingress12]], CidrIp: !Select [3, !Split [",", !Ref Ingress12]]}, !Ref AWS::NoValue]
        # Health checks. Forwarded traffic keeps its client's address, and is admitted by the Ingress and Published rules.
        - !If [HasLoadBalancer, {IpProtocol: tcp, FromPort: 22, ToPort: 22, SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId}, !Ref AWS::NoValue]
        - !If
          - HasListener1
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener1]]
            ToPort: !Select [0, !Split [/, !Ref Listener1]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
        - !If
          - HasListener2
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener2]]
            ToPort: !Select [0, !Split [/, !Ref Listener2]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
        - !If
          - HasListener3
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener3]]
            ToPort: !Select [0, !Split [/, !Ref Listener3]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
        - !If
          - HasListener4
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener4]]
            ToPort: !Select [0, !Split [/, !Ref Listener4]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
        - !If
          - HasListener5
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener5]]
            ToPort: !Select [0, !Split [/, !Ref Listener5]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
        - !If
          - HasListener6
          - IpProtocol: tcp
            FromPort: !Select [0, !Split [/, !Ref Listener6]]
            ToPort: !Select [0, !Split [/, !Ref Listener6]]
            SourceSecurityGroupId: !GetAtt LoadBalancerAccess.GroupId
          - !Ref AWS::NoValue
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  # docs/reference/ports.md
  Commands:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !GetAtt Nodes.GroupId, SourceSecurityGroupId: !GetAtt Nodes.GroupId, IpProtocol: tcp, FromPort: 2377, ToPort: 2378}
  Raft:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !GetAtt Nodes.GroupId, SourceSecurityGroupId: !GetAtt Nodes.GroupId, IpProtocol: tcp, FromPort: 7946, ToPort: 7947}
  Packets:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !GetAtt Nodes.GroupId, SourceSecurityGroupId: !GetAtt Nodes.GroupId, IpProtocol: udp, FromPort: 4789, ToPort: 4790}
  Standbys:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !GetAtt Nodes.GroupId, SourceSecurityGroupId: !GetAtt Nodes.GroupId, IpProtocol: udp, FromPort: 7947, ToPort: 7947}
  Visitors:
    Type: AWS::EC2::PrefixList
    Properties:
      PrefixListName: !Sub ${AWS::StackName}-visitors
      AddressFamily: IPv4
      MaxEntries: 4
      Entries:
        - !If [HasPublishFrom1, {Cidr: !Ref PublishFrom1}, !Ref AWS::NoValue]
        - !If [HasPublishFrom2, {Cidr: !Ref PublishFrom2}, !Ref AWS::NoValue]
        - !If [HasPublishFrom3, {Cidr: !Ref PublishFrom3}, !Ref AWS::NoValue]
        - !If [HasPublishFrom4, {Cidr: !Ref PublishFrom4}, !Ref AWS::NoValue]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Published1:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish1
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish1}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish1]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish1]]}]]]
  Published2:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish2
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish2}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish2]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish2]]}]]]
  Published3:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish3
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish3}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish3]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish3]]}]]]
  Published4:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish4
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish4}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish4]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish4]]}]]]
  Published5:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish5
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish5}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish5]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish5]]}]]]
  Published6:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPublish6
    Properties:
      GroupId: !GetAtt Nodes.GroupId
      SourcePrefixListId: !Ref Visitors
      IpProtocol: !Select [1, !Split [/, !Sub "${Publish6}/tcp"]]
      FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish6]]]]
      ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish6]]}]]]
  Key:
    Type: AWS::EC2::KeyPair
    Properties:
      KeyName: !Ref AWS::StackName
      PublicKeyMaterial: !Ref SshPublicKey
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]

  LoadBalancerAccess:
    Type: AWS::EC2::SecurityGroup
    Condition: HasLoadBalancer
    Properties:
      GroupDescription: The load balancer of a pyswarm cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - !If [HasIngress1, {IpProtocol: !Select [0, !Split [",", !Ref Ingress1]], FromPort: !Select [1, !Split [",", !Ref Ingress1]], ToPort: !Select [2, !Split [",", !Ref Ingress1]], CidrIp: !Select [3, !Split [",", !Ref Ingress1]]}, !Ref AWS::NoValue]
        - !If [HasIngress2, {IpProtocol: !Select [0, !Split [",", !Ref Ingress2]], FromPort: !Select [1, !Split [",", !Ref Ingress2]], ToPort: !Select [2, !Split [",", !Ref Ingress2]], CidrIp: !Select [3, !Split [",", !Ref Ingress2]]}, !Ref AWS::NoValue]
        - !If [HasIngress3, {IpProtocol: !Select [0, !Split [",", !Ref Ingress3]], FromPort: !Select [1, !Split [",", !Ref Ingress3]], ToPort: !Select [2, !Split [",", !Ref Ingress3]], CidrIp: !Select [3, !Split [",", !Ref Ingress3]]}, !Ref AWS::NoValue]
        - !If [HasIngress4, {IpProtocol: !Select [0, !Split [",", !Ref Ingress4]], FromPort: !Select [1, !Split [",", !Ref Ingress4]], ToPort: !Select [2, !Split [",", !Ref Ingress4]], CidrIp: !Select [3, !Split [",", !Ref Ingress4]]}, !Ref AWS::NoValue]
        - !If [HasIngress5, {IpProtocol: !Select [0, !Split [",", !Ref Ingress5]], FromPort: !Select [1, !Split [",", !Ref Ingress5]], ToPort: !Select [2, !Split [",", !Ref Ingress5]], CidrIp: !Select [3, !Split [",", !Ref Ingress5]]}, !Ref AWS::NoValue]
        - !If [HasIngress6, {IpProtocol: !Select [0, !Split [",", !Ref Ingress6]], FromPort: !Select [1, !Split [",", !Ref Ingress6]], ToPort: !Select [2, !Split [",", !Ref Ingress6]], CidrIp: !Select [3, !Split [",", !Ref Ingress6]]}, !Ref AWS::NoValue]
        - !If [HasIngress7, {IpProtocol: !Select [0, !Split [",", !Ref Ingress7]], FromPort: !Select [1, !Split [",", !Ref Ingress7]], ToPort: !Select [2, !Split [",", !Ref Ingress7]], CidrIp: !Select [3, !Split [",", !Ref Ingress7]]}, !Ref AWS::NoValue]
        - !If [HasIngress8, {IpProtocol: !Select [0, !Split [",", !Ref Ingress8]], FromPort: !Select [1, !Split [",", !Ref Ingress8]], ToPort: !Select [2, !Split [",", !Ref Ingress8]], CidrIp: !Select [3, !Split [",", !Ref Ingress8]]}, !Ref AWS::NoValue]
        - !If [HasIngress9, {IpProtocol: !Select [0, !Split [",", !Ref Ingress9]], FromPort: !Select [1, !Split [",", !Ref Ingress9]], ToPort: !Select [2, !Split [",", !Ref Ingress9]], CidrIp: !Select [3, !Split [",", !Ref Ingress9]]}, !Ref AWS::NoValue]
        - !If [HasIngress10, {IpProtocol: !Select [0, !Split [",", !Ref Ingress10]], FromPort: !Select [1, !Split [",", !Ref Ingress10]], ToPort: !Select [2, !Split [",", !Ref Ingress10]], CidrIp: !Select [3, !Split [",", !Ref Ingress10]]}, !Ref AWS::NoValue]
        - !If [HasIngress11, {IpProtocol: !Select [0, !Split [",", !Ref Ingress11]], FromPort: !Select [1, !Split [",", !Ref Ingress11]], ToPort: !Select [2, !Split [",", !Ref Ingress11]], CidrIp: !Select [3, !Split [",", !Ref Ingress11]]}, !Ref AWS::NoValue]
        - !If [HasIngress12, {IpProtocol: !Select [0, !Split [",", !Ref Ingress12]], FromPort: !Select [1, !Split [",", !Ref Ingress12]], ToPort: !Select [2, !Split [",", !Ref Ingress12]], CidrIp: !Select [3, !Split [",", !Ref Ingress12]]}, !Ref AWS::NoValue]
        - !If
          - HasPublish1
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish1}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish1]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish1]]}]]]
          - !Ref AWS::NoValue
        - !If
          - HasPublish2
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish2}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish2]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish2]]}]]]
          - !Ref AWS::NoValue
        - !If
          - HasPublish3
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish3}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish3]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish3]]}]]]
          - !Ref AWS::NoValue
        - !If
          - HasPublish4
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish4}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish4]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish4]]}]]]
          - !Ref AWS::NoValue
        - !If
          - HasPublish5
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish5}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish5]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish5]]}]]]
          - !Ref AWS::NoValue
        - !If
          - HasPublish6
          - SourcePrefixListId: !Ref Visitors
            IpProtocol: !Select [1, !Split [/, !Sub "${Publish6}/tcp"]]
            FromPort: !Select [0, !Split ["-", !Select [0, !Split [/, !Ref Publish6]]]]
            ToPort: !Select [1, !Split ["-", !Sub ["${P}-${P}", {P: !Select [0, !Split [/, !Ref Publish6]]}]]]
          - !Ref AWS::NoValue
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  LoadBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Condition: HasLoadBalancer
    DependsOn: Attachment
    Properties:
      Type: network
      Scheme: internet-facing
      SecurityGroups: [!GetAtt LoadBalancerAccess.GroupId]
      # It takes one subnet in each zone.
      Subnets:
        - !Ref Subnet1
        - !If [RepeatsZone2, !Ref AWS::NoValue, !Ref Subnet2]
        - !If [RepeatsZone3, !Ref AWS::NoValue, !Ref Subnet3]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  # Target groups depend on the load balancer, and machines on them, so that no machine is billed if AWS rejects it.
  Targets1:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener1
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener1]]
      Protocol: !Select [1, !Split [/, !Ref Listener1]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener1]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding1:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener1
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener1]]
      Protocol: !Select [1, !Split [/, !Ref Listener1]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets1}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Targets2:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener2
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener2]]
      Protocol: !Select [1, !Split [/, !Ref Listener2]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener2]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding2:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener2
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener2]]
      Protocol: !Select [1, !Split [/, !Ref Listener2]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets2}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Targets3:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener3
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener3]]
      Protocol: !Select [1, !Split [/, !Ref Listener3]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener3]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding3:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener3
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener3]]
      Protocol: !Select [1, !Split [/, !Ref Listener3]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets3}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Targets4:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener4
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener4]]
      Protocol: !Select [1, !Split [/, !Ref Listener4]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener4]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding4:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener4
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener4]]
      Protocol: !Select [1, !Split [/, !Ref Listener4]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets4}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Targets5:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener5
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener5]]
      Protocol: !Select [1, !Split [/, !Ref Listener5]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener5]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding5:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener5
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener5]]
      Protocol: !Select [1, !Split [/, !Ref Listener5]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets5}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Targets6:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasListener6
    DependsOn: LoadBalancer
    Properties:
      VpcId: !Ref Vpc
      Port: !Select [0, !Split [/, !Ref Listener6]]
      Protocol: !Select [1, !Split [/, !Ref Listener6]]
      HealthCheckProtocol: TCP
      HealthCheckPort: !Select [2, !Split [/, !Ref Listener6]]
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  Forwarding6:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasListener6
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: !Select [0, !Split [/, !Ref Listener6]]
      Protocol: !Select [1, !Split [/, !Ref Listener6]]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref Targets6}]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]

  # The path of the parameters that nodes write. They are not stack resources, so a function deletes them after the machines.
  Board:
    Type: Custom::ParameterPath
    Properties: {ServiceToken: !GetAtt Sweeper.Arn, ServiceTimeout: 600}
  Sweeper:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.13
      Handler: index.handle
      Timeout: 120
      Role: !If [CreatesRoles, !GetAtt SweeperRole.Arn, !Ref FunctionRole]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
      Code:
        ZipFile: |
          import boto3
          import cfnresponse

          def handle(event, context):
              path = "/pyswarm/" + event["StackId"].split("/", 1)[1]
              status, reason = cfnresponse.SUCCESS, "done"
              try:
                  if event["RequestType"] == "Delete":
                      ssm = boto3.client("ssm")
                      pages = ssm.get_paginator("get_parameters_by_path").paginate(Path=path, Recursive=True)
                      names = [each["Name"] for page in pages for each in page["Parameters"]]
                      for start in range(0, len(names), 10):
                          ssm.delete_parameters(Names=names[start : start + 10])
              except Exception as error:
                  status, reason = cfnresponse.FAILED, str(error)[:1000]
              cfnresponse.send(event, context, status, {}, path, reason=reason)
  # No permission to log, so that no log group is left behind.
  SweeperRole:
    Type: AWS::IAM::Role
    Condition: CreatesRoles
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Action: "sts:AssumeRole", Principal: {Service: lambda.amazonaws.com}}]
      Policies:
        - PolicyName: sweep
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["ssm:GetParametersByPath", "ssm:DeleteParameters"]
                Resource: !Sub arn:${AWS::Partition}:ssm:${AWS::Region}:${AWS::AccountId}:parameter/pyswarm/${AWS::StackName}/*
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]

  ManagerRole:
    Type: AWS::IAM::Role
    Condition: CreatesRoles
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Action: "sts:AssumeRole", Principal: {Service: ec2.amazonaws.com}}]
      Policies:
        - PolicyName: node
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["ssm:GetParameter", "ssm:PutParameter", "ssm:AddTagsToResource"]
                Resource: !Sub arn:${AWS::Partition}:ssm:${AWS::Region}:${AWS::AccountId}:parameter${Board}/*
              - {Effect: Allow, Action: "cloudformation:SignalResource", Resource: !Ref AWS::StackId}
              - Effect: Allow
                Action: autoscaling:CompleteLifecycleAction
                Resource: !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}-managers
              - !If [HasRegistries, {Effect: Allow, Action: "ecr:GetAuthorizationToken", Resource: "*"}, !Ref AWS::NoValue]
              - !If
                - HasRegistries
                - Effect: Allow
                  Action: ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"]
                  Resource: !Split [",", !Ref Repositories]
                - !Ref AWS::NoValue
              - !If
                - IsInS3
                - Effect: Allow
                  Action: s3:GetObject
                  Resource: !Sub ["arn:${AWS::Partition}:s3:::${Key}", {Key: !Select [1, !Split ["://", !Ref Package]]}]
                - !Ref AWS::NoValue
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  ManagerProfile:
    Type: AWS::IAM::InstanceProfile
    Condition: CreatesRoles
    Properties: {Roles: [!Ref ManagerRole]}
  WorkerRole:
    Type: AWS::IAM::Role
    Condition: CreatesRoles
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Action: "sts:AssumeRole", Principal: {Service: ec2.amazonaws.com}}]
      Policies:
        - PolicyName: node
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ssm:GetParameter
                Resource:
                  - !Sub arn:${AWS::Partition}:ssm:${AWS::Region}:${AWS::AccountId}:parameter${Board}/board/managers
                  - !Sub arn:${AWS::Partition}:ssm:${AWS::Region}:${AWS::AccountId}:parameter${Board}/tokens/worker
              - {Effect: Allow, Action: "cloudformation:SignalResource", Resource: !Ref AWS::StackId}
              - Effect: Allow
                Action: autoscaling:CompleteLifecycleAction
                Resource: !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}-workers
              - !If [HasRegistries, {Effect: Allow, Action: "ecr:GetAuthorizationToken", Resource: "*"}, !Ref AWS::NoValue]
              - !If
                - HasRegistries
                - Effect: Allow
                  Action: ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"]
                  Resource: !Split [",", !Ref Repositories]
                - !Ref AWS::NoValue
              - !If
                - IsInS3
                - Effect: Allow
                  Action: s3:GetObject
                  Resource: !Sub ["arn:${AWS::Partition}:s3:::${Key}", {Key: !Select [1, !Split ["://", !Ref Package]]}]
                - !Ref AWS::NoValue
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
  WorkerProfile:
    Type: AWS::IAM::InstanceProfile
    Condition: CreatesRoles
    Properties: {Roles: [!Ref WorkerRole]}

  # No UpdatePolicy: an update never replaces machines. Hooks are deleted before their groups, so that deletion does not wait for drains.
  ManagerGroup:
    Type: AWS::AutoScaling::AutoScalingGroup
    DependsOn: [WayOut, Routes1, Routes2, Routes3, Commands, Raft, Packets, Standbys]
    CreationPolicy:
      ResourceSignal: {Count: !Ref Managers, Timeout: PT25M}
    Properties:
      AutoScalingGroupName: !Sub ${AWS::StackName}-managers
      MinSize: "1"
      MaxSize: "7"
      DesiredCapacity: !Ref Managers
      NewInstancesProtectedFromScaleIn: !If [RetainsMachines, true, false]
      VPCZoneIdentifier: [!Ref Subnet1, !Ref Subnet2, !Ref Subnet3]
      TargetGroupARNs: !If
        - HasLoadBalancer
        - - !If [HasListener1, !Ref Targets1, !Ref AWS::NoValue]
          - !If [HasListener2, !Ref Targets2, !Ref AWS::NoValue]
          - !If [HasListener3, !Ref Targets3, !Ref AWS::NoValue]
          - !If [HasListener4, !Ref Targets4, !Ref AWS::NoValue]
          - !If [HasListener5, !Ref Targets5, !Ref AWS::NoValue]
          - !If [HasListener6, !Ref Targets6, !Ref AWS::NoValue]
        - !Ref AWS::NoValue
      LaunchTemplate: {LaunchTemplateId: !Ref ManagerLaunch, Version: !GetAtt ManagerLaunch.LatestVersionNumber}
      Tags:
        - {Key: Name, Value: !Sub "${AWS::StackName}-manager", PropagateAtLaunch: true}
        - {Key: "pyswarm:cluster", Value: !Ref AWS::StackName, PropagateAtLaunch: true}
        - {Key: "pyswarm:role", Value: manager, PropagateAtLaunch: true}
  ManagerHook:
    Type: AWS::AutoScaling::LifecycleHook
    Properties:
      AutoScalingGroupName: !Ref ManagerGroup
      LifecycleHookName: leave
      LifecycleTransition: autoscaling:EC2_INSTANCE_TERMINATING
      HeartbeatTimeout: 420
      DefaultResult: CONTINUE
  WorkerGroup:
    Type: AWS::AutoScaling::AutoScalingGroup
    DependsOn: [WayOut, Routes1, Routes2, Routes3, Commands, Raft, Packets, Standbys]
    CreationPolicy:
      ResourceSignal: {Count: !Ref Workers, Timeout: PT25M}
    Properties:
      AutoScalingGroupName: !Sub ${AWS::StackName}-workers
      MinSize: "0"
      MaxSize: "5000"
      DesiredCapacity: !Ref Workers
      NewInstancesProtectedFromScaleIn: !If [RetainsMachines, true, false]
      VPCZoneIdentifier: [!Ref Subnet1, !Ref Subnet2, !Ref Subnet3]
      TargetGroupARNs: !If
        - HasLoadBalancer
        - - !If [HasListener1, !Ref Targets1, !Ref AWS::NoValue]
          - !If [HasListener2, !Ref Targets2, !Ref AWS::NoValue]
          - !If [HasListener3, !Ref Targets3, !Ref AWS::NoValue]
          - !If [HasListener4, !Ref Targets4, !Ref AWS::NoValue]
          - !If [HasListener5, !Ref Targets5, !Ref AWS::NoValue]
          - !If [HasListener6, !Ref Targets6, !Ref AWS::NoValue]
        - !Ref AWS::NoValue
      CapacityRebalance: !If [RebalancesSpot, true, false]
      MixedInstancesPolicy:
        InstancesDistribution:
          OnDemandPercentageAboveBaseCapacity: !If [IsSpot, 0, 100]
          SpotAllocationStrategy: price-capacity-optimized
        LaunchTemplate:
          LaunchTemplateSpecification: {LaunchTemplateId: !Ref WorkerLaunch, Version: !GetAtt WorkerLaunch.LatestVersionNumber}
          Overrides:
            - InstanceType: !Ref WorkerSize1
            - !If [HasWorkerSize2, {InstanceType: !Ref WorkerSize2}, !Ref AWS::NoValue]
            - !If [HasWorkerSize3, {InstanceType: !Ref WorkerSize3}, !Ref AWS::NoValue]
            - !If [HasWorkerSize4, {InstanceType: !Ref WorkerSize4}, !Ref AWS::NoValue]
      Tags:
        - {Key: Name, Value: !Sub "${AWS::StackName}-worker", PropagateAtLaunch: true}
        - {Key: "pyswarm:cluster", Value: !Ref AWS::StackName, PropagateAtLaunch: true}
        - {Key: "pyswarm:role", Value: worker, PropagateAtLaunch: true}
  WorkerHook:
    Type: AWS::AutoScaling::LifecycleHook
    Properties:
      AutoScalingGroupName: !Ref WorkerGroup
      LifecycleHookName: leave
      LifecycleTransition: autoscaling:EC2_INSTANCE_TERMINATING
      HeartbeatTimeout: 420
      DefaultResult: CONTINUE

  # A group has no property for suspended processes, so a function suspends them. It runs beside the groups, not after them:
  # a group is complete only when all its machines have joined, which may be never.
  Retention:
    Type: Custom::Retention
    Condition: RetainsMachines
    DependsOn: [ManagerLaunch, WorkerLaunch]
    Properties:
      ServiceToken: !GetAtt Retainer.Arn
      ServiceTimeout: 900
      Groups: [!Sub "${AWS::StackName}-managers", !Sub "${AWS::StackName}-workers"]
  # A retry of the stack creates a failed group anew.
  RetentionAfterRetry:
    Type: Custom::Retention
    Condition: RetainsMachines
    Properties: {ServiceToken: !GetAtt Retainer.Arn, ServiceTimeout: 900, Groups: [!Ref ManagerGroup, !Ref WorkerGroup]}
  Retainer:
    Type: AWS::Lambda::Function
    Condition: RetainsMachines
    Properties:
      Runtime: python3.13
      Handler: index.handle
      Timeout: 840
      Role: !If [CreatesRoles, !GetAtt RetainerRole.Arn, !Ref FunctionRole]
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]
      Code:
        ZipFile: |
          import time
          import boto3
          import cfnresponse

          def handle(event, context):
              status, reason = cfnresponse.SUCCESS, "done"
              try:
                  scaling = boto3.client("autoscaling")
                  for name in event["ResourceProperties"]["Groups"]:
                      if event["RequestType"] != "Delete":
                          suspend(scaling, name)
                      # CloudFormation cannot delete a group with protected instances.
                      protect(scaling, name, event["RequestType"] != "Delete")
              except Exception as error:
                  status, reason = cfnresponse.FAILED, str(error)[:1000]
              cfnresponse.send(event, context, status, {}, "retention", reason=reason)

          def suspend(scaling, name):
              for _ in range(200):  # the groups wait for a load balancer, which takes minutes
                  if groups(scaling, name):
                      break
                  time.sleep(3)
              scaling.suspend_processes(AutoScalingGroupName=name, ScalingProcesses=["HealthCheck", "ReplaceUnhealthy", "AZRebalance"])

          def protect(scaling, name, is_protected):
              instances = [vm for group in groups(scaling, name) for vm in group["Instances"] if vm["LifecycleState"] == "InService"]
              ids = [vm["InstanceId"] for vm in instances if vm["ProtectedFromScaleIn"] != is_protected]
              for start in range(0, len(ids), 50):
                  scaling.set_instance_protection(AutoScalingGroupName=name, InstanceIds=ids[start : start + 50], ProtectedFromScaleIn=is_protected)

          def groups(scaling, name):
              return scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[name])["AutoScalingGroups"]
  RetainerRole:
    Type: AWS::IAM::Role
    Condition: CreatesRetainerRole
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Action: "sts:AssumeRole", Principal: {Service: lambda.amazonaws.com}}]
      Policies:
        - PolicyName: retain
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: "autoscaling:DescribeAutoScalingGroups", Resource: "*"}
              - Effect: Allow
                Action: ["autoscaling:SuspendProcesses", "autoscaling:SetInstanceProtection"]
                Resource:
                  - !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}-managers
                  - !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}-workers
      Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]

  ManagerLaunch:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      TagSpecifications:
        - {ResourceType: launch-template, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
      LaunchTemplateData:
        ImageId: !Ref Image
        InstanceType: !Ref ManagerSize
        KeyName: !Ref Key
        IamInstanceProfile: !If [CreatesRoles, {Arn: !GetAtt ManagerProfile.Arn}, {Name: !Ref InstanceProfile}]
        SecurityGroupIds: [!GetAtt Nodes.GroupId]
        MetadataOptions: {HttpEndpoint: enabled, HttpTokens: required, HttpPutResponseHopLimit: 1}
        BlockDeviceMappings:
          - DeviceName: !Ref RootDevice
            Ebs: {VolumeType: gp3, VolumeSize: 10, Encrypted: true, DeleteOnTermination: true}
          - DeviceName: /dev/xvdf
            Ebs: {VolumeType: gp3, VolumeSize: !Ref DiskGiB, Encrypted: true, DeleteOnTermination: true}
        TagSpecifications:
          - {ResourceType: volume, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
          - {ResourceType: network-interface, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
        UserData:
          Fn::Base64: !Sub |
            #cloud-config
            write_files:
              - path: /usr/local/sbin/pyswarm-install
                permissions: "0755"
                content: |
                  #!/usr/bin/python3
                  """Install pyswarm on a bare machine from /etc/pyswarm/boot.json, and start pyswarm-boot.service.

                      pyswarm-install               what cloud-init runs
                      pyswarm-install --wait        exit with 0 once the machine is a node, with 1 and the reason if it has failed
                      pyswarm-install URL SHA256    upgrade

                  Embedded in the user-data (16 kB on AWS): use only the standard library, and defer what can wait.
                  It runs on cloud-init's Python, which is 3.9 on Amazon Linux 2023 and RHEL 9.
                  """

                  from __future__ import annotations

                  import glob
                  import hashlib
                  import hmac
                  import http.client
                  import json
                  import os
                  import shutil
                  import ssl
                  import subprocess
                  import sys
                  import tempfile
                  import time
                  import urllib.request
                  from collections.abc import Callable
                  from pathlib import Path
                  from typing import Any
                  from urllib.error import HTTPError
                  from urllib.parse import quote, urlencode, urlsplit

                  ETC = Path("/etc/pyswarm")
                  OUTCOME = Path("/var/lib/pyswarm-boot/outcome")
                  METADATA = "http://169.254.169.254"
                  STATE, LABEL = "/var/lib/pyswarm", "pyswarm-data"
                  APT = ("apt-get", "-qy", "--no-install-recommends", "-oDPkg::Lock::Timeout=300", "-oDpkg::Options::=--force-confold")
                  DNF = ("dnf", "-qy", "--setopt=install_weak_deps=False", "--setopt=strict=0")
                  Settings = dict[str, Any]


                  class Failed(Exception):
                      """An error that a retry would not fix."""


                  def run(*command: str) -> str:
                      result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=1800)
                      if result.returncode:
                          raise OSError(f"{command[0]} failed: {(result.stderr or result.stdout)[-400:].strip()}")
                      return result.stdout


                  def retry(what: str, seconds: float, attempt: Callable[[], object]) -> None:
                      """The network, disks and new roles may not be ready at first."""
                      deadline = time.monotonic() + seconds
                      while True:
                          try:
                              attempt()
                              return
                          except (OSError, http.client.HTTPException) as error:
                              print(f"pyswarm-install: cannot {what}: {error}", flush=True)
                              if time.monotonic() + 5 > deadline or (isinstance(error, HTTPError) and error.code in (301, 404)):
                                  raise Failed(f"cannot {what}: {error}") from error
                          time.sleep(5)


                  def open_url(url: str, headers: dict[str, str], method: str = "GET", body: bytes | None = None) -> Any:
                      request = urllib.request.Request(url, body, method=method)
                      for name, value in headers.items():
                          request.add_unredirected_header(name, value)
                      proxies = urllib.request.ProxyHandler({} if url.startswith(METADATA) else None)
                      tls = ssl.create_default_context()
                      tls.verify_flags = ssl.VerifyFlags(0x80000)  # VERIFY_X509_PARTIAL_CHAIN, as curl
                      return urllib.request.build_opener(proxies, urllib.request.HTTPSHandler(context=tls)).open(request, timeout=60)


                  def call_aws(region: str, service: str, path: str, body: bytes | None = None) -> Any:
                      """Call as the machine's role, with Signature Version 4."""
                      token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "300"}, "PUT").read()
                      roles, auth = f"{METADATA}/latest/meta-data/iam/security-credentials/", {"X-aws-ec2-metadata-token": token}
                      try:
                          role = json.load(open_url(roles + open_url(roles, auth).read().decode().strip(), auth))
                      except HTTPError as error:
                          raise OSError(f"the machine has no role: {error}") from error
                      default = f"https://{service}.{region}.amazonaws.com" + (".cn" if region.startswith("cn-") else "")
                      base = os.environ.get("AWS_ENDPOINT_URL", default).rstrip("/")
                      method, now = "POST" if body else "GET", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
                      digest = hashlib.sha256(body or b"").hexdigest()
                      headers = {"host": urlsplit(base).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
                      headers["x-amz-security-token"] = role["Token"]
                      names, scope = ";".join(headers), f"{now[:8]}/{region}/{service}/aws4_request"
                      canonical = "\n".join([method, quote(path), "", *(f"{n}:{v}" for n, v in headers.items()), "", names, digest])
                      key = f"AWS4{role['SecretAccessKey']}".encode()
                      to_sign = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
                      for part in (*scope.split("/"), to_sign):
                          key = hmac.digest(key, part.encode(), "sha256")
                      signed = f"Credential={role['AccessKeyId']}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
                      return open_url(base + quote(path), {**headers, "authorization": f"AWS4-HMAC-SHA256 {signed}"}, method, body)


                  def open_artefact(settings: Settings, url: str) -> Any:
                      cloud = settings.get("cloud", {})
                      if url.startswith("s3://") and settings["provider"] == "aws":
                          return call_aws(cloud["region"], "s3", url.removeprefix("s3:/"))
                      if not url.startswith(("https://", "http://")):
                          raise Failed("the package URL must begin with https://, http:// or, on AWS, s3://")
                      # Send the token only to the deployment's storage account.
                      if settings.get("artefact_is_private") and urlsplit(url)[:2] == urlsplit(settings["artefact"])[:2]:
                          query = {"api-version": "2018-02-01", "resource": "https://storage.azure.com/", "client_id": cloud["client_id"]}
                          token = json.load(
                              open_url(f"{METADATA}/metadata/identity/oauth2/token?{urlencode(query)}", {"Metadata": "true"})
                          )
                          return open_url(url, {"Authorization": f"Bearer {token['access_token']}", "x-ms-version": "2023-11-03"})
                      return open_url(url, {})


                  def fetch(settings: Settings, url: str, sha256: str, file: Path) -> None:
                      def attempt() -> None:
                          with open_artefact(settings, url) as response:
                              file.write_bytes(response.read())

                      name = url.partition("?")[0]
                      retry(f"fetch {name}", settings.get("wait_seconds", 900) * 2 / 3, attempt)
                      if (actual := hashlib.sha256(file.read_bytes()).hexdigest()) != sha256:
                          raise Failed(f"{name} has the SHA-256 {actual}, not {sha256}. Check SHA256SUMS.")


                  def add_packages(*packages: str, seconds: float = 60) -> None:
                      """Skip recommended packages: drbd-utils would bring a mail server."""

                      def attempt() -> None:
                          if not shutil.which("apt-get"):
                              run(*DNF, "install", *packages)
                              return
                          try:
                              run(*APT, "--allow-downgrades", "install", *packages)
                          except OSError:
                              update_package_lists()  # a new machine has none
                              run(*APT, "--allow-downgrades", "install", *packages)

                      retry("install packages", seconds, attempt)


                  def update_package_lists() -> None:
                      try:
                          run(*APT, "update")
                      except OSError as error:  # one broken source is enough
                          print(f"pyswarm-install: continuing with apt's other sources: {error}", flush=True)


                  def add_optional(*packages: str) -> None:
                      """One at a time: apt installs nothing if one is unavailable."""
                      options = ["--no-upgrade"] if shutil.which("apt-get") else []
                      for package in packages:
                          try:
                              add_packages(*options, package, seconds=0)
                          except Failed:
                              print(f"pyswarm-install: continuing; install {package} later", flush=True)


                  def install(settings: Settings, url: str, sha256: str) -> None:
                      with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
                          file = Path(folder, "pyswarm.deb")
                          fetch(settings, url, sha256, file)
                          has_apt, is_deb = shutil.which("apt-get"), file.read_bytes().startswith(b"!<arch>")
                          if is_deb and not has_apt:
                              raise Failed("a .deb needs apt, which this image lacks. Use the tarball.")
                          add_optional("apparmor" if has_apt else "tar", "btrfs-progs", "drbd-utils")
                          if is_deb:
                              add_packages(str(file))
                          else:
                              if not {"libnftables.so.1", "libseccomp.so.2"} <= set(run("ldconfig", "-p").split()):
                                  add_packages(*(("libnftables1", "libseccomp2") if has_apt else ("nftables", "libseccomp")))
                              run("tar", "-xzf", str(file), "-C", folder)
                              run(f"{folder}/pyswarm/install")


                  def data_device(patterns: list[str]) -> tuple[str, bool]:
                      """Return the disk, and whether it is blank. Disks with other data are skipped."""
                      for device in (path for pattern in patterns for path in sorted(glob.glob(pattern))):
                          probe = subprocess.run(["/sbin/blkid", "-po", "export", device], capture_output=True, text=True, timeout=60)
                          if f"LABEL={LABEL}" in probe.stdout.split():
                              return device, False
                          if probe.returncode == 2 and not probe.stderr and "-part" not in Path(device).name:
                              return device, True
                      raise OSError(f"no blank disk matches {' '.join(patterns)}")


                  def mount_data(patterns: list[str]) -> None:
                      retry("find the data volume", 300, lambda: data_device(patterns))
                      device, is_blank = data_device(patterns)
                      if is_blank:
                          run("mkfs.ext4", "-q", "-L", LABEL, device)
                      os.makedirs(STATE, exist_ok=True)
                      if LABEL not in Path("/etc/fstab").read_text():
                          options = "noatime,nofail,x-systemd.required-by=pyswarmd.service,x-systemd.before=pyswarmd.service"
                          with open("/etc/fstab", "a") as table:
                              table.write(f"\nLABEL={LABEL} {STATE} ext4 {options} 0 2\n")
                      run("mount", "-o", "noatime", device, STATE)


                  def signal_failure(settings: Settings, reason: str) -> None:
                      OUTCOME.parent.mkdir(parents=True, exist_ok=True)
                      OUTCOME.write_text(f"{reason}\n")
                      cloud = settings.get("cloud", {})
                      if settings["provider"] == "aws" and cloud.get("stack"):
                          token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"}, "PUT").read()
                          vm_id = open_url(f"{METADATA}/latest/meta-data/instance-id", {"X-aws-ec2-metadata-token": token}).read()
                          call = {"Action": "SignalResource", "Version": "2010-05-15", "Status": "FAILURE", "UniqueId": vm_id}
                          body = urlencode({**call, "StackName": cloud["stack"], "LogicalResourceId": cloud["resource"]}).encode()
                          retry("signal the stack", 60, lambda: call_aws(cloud["region"], "cloudformation", "/", body))


                  def first_boot(settings: Settings) -> None:
                      try:
                          if settings.get("data_devices") and not os.path.ismount(STATE):
                              mount_data(settings["data_devices"])
                          install(settings, settings["artefact"], settings["sha256"])
                          run("/opt/pyswarm/bin/python3", "-I", "-m", "pyswarm.deploy.boot.service", "enable")
                      except (Failed, OSError, ValueError, LookupError, subprocess.TimeoutExpired) as error:
                          print(f"pyswarm-install: {error}", flush=True)
                          signal_failure(settings, str(error))
                          raise Failed("setup failed. Fix the cause, then replace the machine or run pyswarm-install.") from error


                  def wait(seconds: float) -> None:
                      deadline = time.monotonic() + seconds
                      while not (outcome := OUTCOME.read_text().strip() if OUTCOME.exists() else ""):
                          if time.monotonic() > deadline:
                              raise Failed("this machine has not joined yet. See: journalctl -u pyswarm-boot")
                          time.sleep(1)
                      if outcome != "ok":
                          raise Failed(outcome)


                  def main(args: list[str]) -> None:
                      settings = json.loads((ETC / "boot.json").read_text())
                      lines = (ETC / "boot.env").read_text().splitlines() if (ETC / "boot.env").exists() else []
                      os.environ.update(line.partition("=")[::2] for line in lines if "=" in line and line[0].isalpha())
                      os.environ["DEBIAN_FRONTEND"] = "noninteractive"
                      if not args:
                          first_boot(settings)
                      elif args == ["--wait"]:
                          wait(2 * settings.get("wait_seconds", 900))
                      elif len(args) == 2:
                          install(settings, *args)
                      else:
                          raise Failed(__doc__)


                  if __name__ == "__main__":
                      try:
                          main(sys.argv[1:])
                      except (Failed, OSError, ValueError) as failure:
                          sys.exit(f"pyswarm-install: {failure}")
              - path: /etc/pyswarm/boot.json
                content: |
                  {"provider": "aws", "cluster": "${AWS::StackName}", "role": "manager", "artefact": "${Package}", "sha256": "${PackageSha256}", "data_devices": ["/dev/xvdf", "/dev/disk/by-id/nvme-Amazon_Elastic_Block_Store_*"], "address_pool": "10.128.0.0/9", "cloud": {"region": "${AWS::Region}", "stack": "${AWS::StackId}", "resource": "ManagerGroup", "path": "${Board}", "group": "${AWS::StackName}-managers", "registries": "${Registries}", "auto_replace": "${AutoReplace}", "stop_after_seconds": "${StopAfterSeconds}"}}
            runcmd:
              - [/usr/local/sbin/pyswarm-install]
  WorkerLaunch:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      TagSpecifications:
        - {ResourceType: launch-template, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
      LaunchTemplateData:
        ImageId: !Ref Image
        InstanceType: !Ref WorkerSize1
        KeyName: !Ref Key
        IamInstanceProfile: !If [CreatesRoles, {Arn: !GetAtt WorkerProfile.Arn}, {Name: !Ref InstanceProfile}]
        SecurityGroupIds: [!GetAtt Nodes.GroupId]
        MetadataOptions: {HttpEndpoint: enabled, HttpTokens: required, HttpPutResponseHopLimit: 1}
        BlockDeviceMappings:
          - DeviceName: !Ref RootDevice
            Ebs: {VolumeType: gp3, VolumeSize: !Ref DiskGiB, Encrypted: true, DeleteOnTermination: true}
        TagSpecifications:
          - {ResourceType: volume, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
          - {ResourceType: network-interface, Tags: [{Key: "pyswarm:cluster", Value: !Ref AWS::StackName}]}
        UserData:
          Fn::Base64: !Sub |
            #cloud-config
            write_files:
              - path: /usr/local/sbin/pyswarm-install
                permissions: "0755"
                content: |
                  #!/usr/bin/python3
                  """Install pyswarm on a bare machine from /etc/pyswarm/boot.json, and start pyswarm-boot.service.

                      pyswarm-install               what cloud-init runs
                      pyswarm-install --wait        exit with 0 once the machine is a node, with 1 and the reason if it has failed
                      pyswarm-install URL SHA256    upgrade

                  Embedded in the user-data (16 kB on AWS): use only the standard library, and defer what can wait.
                  It runs on cloud-init's Python, which is 3.9 on Amazon Linux 2023 and RHEL 9.
                  """

                  from __future__ import annotations

                  import glob
                  import hashlib
                  import hmac
                  import http.client
                  import json
                  import os
                  import shutil
                  import ssl
                  import subprocess
                  import sys
                  import tempfile
                  import time
                  import urllib.request
                  from collections.abc import Callable
                  from pathlib import Path
                  from typing import Any
                  from urllib.error import HTTPError
                  from urllib.parse import quote, urlencode, urlsplit

                  ETC = Path("/etc/pyswarm")
                  OUTCOME = Path("/var/lib/pyswarm-boot/outcome")
                  METADATA = "http://169.254.169.254"
                  STATE, LABEL = "/var/lib/pyswarm", "pyswarm-data"
                  APT = ("apt-get", "-qy", "--no-install-recommends", "-oDPkg::Lock::Timeout=300", "-oDpkg::Options::=--force-confold")
                  DNF = ("dnf", "-qy", "--setopt=install_weak_deps=False", "--setopt=strict=0")
                  Settings = dict[str, Any]


                  class Failed(Exception):
                      """An error that a retry would not fix."""


                  def run(*command: str) -> str:
                      result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=1800)
                      if result.returncode:
                          raise OSError(f"{command[0]} failed: {(result.stderr or result.stdout)[-400:].strip()}")
                      return result.stdout


                  def retry(what: str, seconds: float, attempt: Callable[[], object]) -> None:
                      """The network, disks and new roles may not be ready at first."""
                      deadline = time.monotonic() + seconds
                      while True:
                          try:
                              attempt()
                              return
                          except (OSError, http.client.HTTPException) as error:
                              print(f"pyswarm-install: cannot {what}: {error}", flush=True)
                              if time.monotonic() + 5 > deadline or (isinstance(error, HTTPError) and error.code in (301, 404)):
                                  raise Failed(f"cannot {what}: {error}") from error
                          time.sleep(5)


                  def open_url(url: str, headers: dict[str, str], method: str = "GET", body: bytes | None = None) -> Any:
                      request = urllib.request.Request(url, body, method=method)
                      for name, value in headers.items():
                          request.add_unredirected_header(name, value)
                      proxies = urllib.request.ProxyHandler({} if url.startswith(METADATA) else None)
                      tls = ssl.create_default_context()
                      tls.verify_flags = ssl.VerifyFlags(0x80000)  # VERIFY_X509_PARTIAL_CHAIN, as curl
                      return urllib.request.build_opener(proxies, urllib.request.HTTPSHandler(context=tls)).open(request, timeout=60)


                  def call_aws(region: str, service: str, path: str, body: bytes | None = None) -> Any:
                      """Call as the machine's role, with Signature Version 4."""
                      token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "300"}, "PUT").read()
                      roles, auth = f"{METADATA}/latest/meta-data/iam/security-credentials/", {"X-aws-ec2-metadata-token": token}
                      try:
                          role = json.load(open_url(roles + open_url(roles, auth).read().decode().strip(), auth))
                      except HTTPError as error:
                          raise OSError(f"the machine has no role: {error}") from error
                      default = f"https://{service}.{region}.amazonaws.com" + (".cn" if region.startswith("cn-") else "")
                      base = os.environ.get("AWS_ENDPOINT_URL", default).rstrip("/")
                      method, now = "POST" if body else "GET", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
                      digest = hashlib.sha256(body or b"").hexdigest()
                      headers = {"host": urlsplit(base).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
                      headers["x-amz-security-token"] = role["Token"]
                      names, scope = ";".join(headers), f"{now[:8]}/{region}/{service}/aws4_request"
                      canonical = "\n".join([method, quote(path), "", *(f"{n}:{v}" for n, v in headers.items()), "", names, digest])
                      key = f"AWS4{role['SecretAccessKey']}".encode()
                      to_sign = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
                      for part in (*scope.split("/"), to_sign):
                          key = hmac.digest(key, part.encode(), "sha256")
                      signed = f"Credential={role['AccessKeyId']}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
                      return open_url(base + quote(path), {**headers, "authorization": f"AWS4-HMAC-SHA256 {signed}"}, method, body)


                  def open_artefact(settings: Settings, url: str) -> Any:
                      cloud = settings.get("cloud", {})
                      if url.startswith("s3://") and settings["provider"] == "aws":
                          return call_aws(cloud["region"], "s3", url.removeprefix("s3:/"))
                      if not url.startswith(("https://", "http://")):
                          raise Failed("the package URL must begin with https://, http:// or, on AWS, s3://")
                      # Send the token only to the deployment's storage account.
                      if settings.get("artefact_is_private") and urlsplit(url)[:2] == urlsplit(settings["artefact"])[:2]:
                          query = {"api-version": "2018-02-01", "resource": "https://storage.azure.com/", "client_id": cloud["client_id"]}
                          token = json.load(
                              open_url(f"{METADATA}/metadata/identity/oauth2/token?{urlencode(query)}", {"Metadata": "true"})
                          )
                          return open_url(url, {"Authorization": f"Bearer {token['access_token']}", "x-ms-version": "2023-11-03"})
                      return open_url(url, {})


                  def fetch(settings: Settings, url: str, sha256: str, file: Path) -> None:
                      def attempt() -> None:
                          with open_artefact(settings, url) as response:
                              file.write_bytes(response.read())

                      name = url.partition("?")[0]
                      retry(f"fetch {name}", settings.get("wait_seconds", 900) * 2 / 3, attempt)
                      if (actual := hashlib.sha256(file.read_bytes()).hexdigest()) != sha256:
                          raise Failed(f"{name} has the SHA-256 {actual}, not {sha256}. Check SHA256SUMS.")


                  def add_packages(*packages: str, seconds: float = 60) -> None:
                      """Skip recommended packages: drbd-utils would bring a mail server."""

                      def attempt() -> None:
                          if not shutil.which("apt-get"):
                              run(*DNF, "install", *packages)
                              return
                          try:
                              run(*APT, "--allow-downgrades", "install", *packages)
                          except OSError:
                              update_package_lists()  # a new machine has none
                              run(*APT, "--allow-downgrades", "install", *packages)

                      retry("install packages", seconds, attempt)


                  def update_package_lists() -> None:
                      try:
                          run(*APT, "update")
                      except OSError as error:  # one broken source is enough
                          print(f"pyswarm-install: continuing with apt's other sources: {error}", flush=True)


                  def add_optional(*packages: str) -> None:
                      """One at a time: apt installs nothing if one is unavailable."""
                      options = ["--no-upgrade"] if shutil.which("apt-get") else []
                      for package in packages:
                          try:
                              add_packages(*options, package, seconds=0)
                          except Failed:
                              print(f"pyswarm-install: continuing; install {package} later", flush=True)


                  def install(settings: Settings, url: str, sha256: str) -> None:
                      with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
                          file = Path(folder, "pyswarm.deb")
                          fetch(settings, url, sha256, file)
                          has_apt, is_deb = shutil.which("apt-get"), file.read_bytes().startswith(b"!<arch>")
                          if is_deb and not has_apt:
                              raise Failed("a .deb needs apt, which this image lacks. Use the tarball.")
                          add_optional("apparmor" if has_apt else "tar", "btrfs-progs", "drbd-utils")
                          if is_deb:
                              add_packages(str(file))
                          else:
                              if not {"libnftables.so.1", "libseccomp.so.2"} <= set(run("ldconfig", "-p").split()):
                                  add_packages(*(("libnftables1", "libseccomp2") if has_apt else ("nftables", "libseccomp")))
                              run("tar", "-xzf", str(file), "-C", folder)
                              run(f"{folder}/pyswarm/install")


                  def data_device(patterns: list[str]) -> tuple[str, bool]:
                      """Return the disk, and whether it is blank. Disks with other data are skipped."""
                      for device in (path for pattern in patterns for path in sorted(glob.glob(pattern))):
                          probe = subprocess.run(["/sbin/blkid", "-po", "export", device], capture_output=True, text=True, timeout=60)
                          if f"LABEL={LABEL}" in probe.stdout.split():
                              return device, False
                          if probe.returncode == 2 and not probe.stderr and "-part" not in Path(device).name:
                              return device, True
                      raise OSError(f"no blank disk matches {' '.join(patterns)}")


                  def mount_data(patterns: list[str]) -> None:
                      retry("find the data volume", 300, lambda: data_device(patterns))
                      device, is_blank = data_device(patterns)
                      if is_blank:
                          run("mkfs.ext4", "-q", "-L", LABEL, device)
                      os.makedirs(STATE, exist_ok=True)
                      if LABEL not in Path("/etc/fstab").read_text():
                          options = "noatime,nofail,x-systemd.required-by=pyswarmd.service,x-systemd.before=pyswarmd.service"
                          with open("/etc/fstab", "a") as table:
                              table.write(f"\nLABEL={LABEL} {STATE} ext4 {options} 0 2\n")
                      run("mount", "-o", "noatime", device, STATE)


                  def signal_failure(settings: Settings, reason: str) -> None:
                      OUTCOME.parent.mkdir(parents=True, exist_ok=True)
                      OUTCOME.write_text(f"{reason}\n")
                      cloud = settings.get("cloud", {})
                      if settings["provider"] == "aws" and cloud.get("stack"):
                          token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"}, "PUT").read()
                          vm_id = open_url(f"{METADATA}/latest/meta-data/instance-id", {"X-aws-ec2-metadata-token": token}).read()
                          call = {"Action": "SignalResource", "Version": "2010-05-15", "Status": "FAILURE", "UniqueId": vm_id}
                          body = urlencode({**call, "StackName": cloud["stack"], "LogicalResourceId": cloud["resource"]}).encode()
                          retry("signal the stack", 60, lambda: call_aws(cloud["region"], "cloudformation", "/", body))


                  def first_boot(settings: Settings) -> None:
                      try:
                          if settings.get("data_devices") and not os.path.ismount(STATE):
                              mount_data(settings["data_devices"])
                          install(settings, settings["artefact"], settings["sha256"])
                          run("/opt/pyswarm/bin/python3", "-I", "-m", "pyswarm.deploy.boot.service", "enable")
                      except (Failed, OSError, ValueError, LookupError, subprocess.TimeoutExpired) as error:
                          print(f"pyswarm-install: {error}", flush=True)
                          signal_failure(settings, str(error))
                          raise Failed("setup failed. Fix the cause, then replace the machine or run pyswarm-install.") from error


                  def wait(seconds: float) -> None:
                      deadline = time.monotonic() + seconds
                      while not (outcome := OUTCOME.read_text().strip() if OUTCOME.exists() else ""):
                          if time.monotonic() > deadline:
                              raise Failed("this machine has not joined yet. See: journalctl -u pyswarm-boot")
                          time.sleep(1)
                      if outcome != "ok":
                          raise Failed(outcome)


                  def main(args: list[str]) -> None:
                      settings = json.loads((ETC / "boot.json").read_text())
                      lines = (ETC / "boot.env").read_text().splitlines() if (ETC / "boot.env").exists() else []
                      os.environ.update(line.partition("=")[::2] for line in lines if "=" in line and line[0].isalpha())
                      os.environ["DEBIAN_FRONTEND"] = "noninteractive"
                      if not args:
                          first_boot(settings)
                      elif args == ["--wait"]:
                          wait(2 * settings.get("wait_seconds", 900))
                      elif len(args) == 2:
                          install(settings, *args)
                      else:
                          raise Failed(__doc__)


                  if __name__ == "__main__":
                      try:
                          main(sys.argv[1:])
                      except (Failed, OSError, ValueError) as failure:
                          sys.exit(f"pyswarm-install: {failure}")
              - path: /etc/pyswarm/boot.json
                content: |
                  {"provider": "aws", "cluster": "${AWS::StackName}", "role": "worker", "artefact": "${Package}", "sha256": "${PackageSha256}", "cloud": {"region": "${AWS::Region}", "stack": "${AWS::StackId}", "resource": "WorkerGroup", "path": "${Board}", "group": "${AWS::StackName}-workers", "registries": "${Registries}", "auto_replace": "${AutoReplace}", "stop_after_seconds": "${StopAfterSeconds}"}}
            runcmd:
              - [/usr/local/sbin/pyswarm-install]

Outputs:
  Managers:
    Description: Log in to a machine of this group as admin, and run `sudo pyswarm node ls`
    Value: !Ref ManagerGroup
  Workers: {Value: !Ref WorkerGroup}
  LoadBalancer: {Condition: HasLoadBalancer, Value: !GetAtt LoadBalancer.DNSName}
  Vpc: {Value: !Ref Vpc}
  SecurityGroup: {Value: !GetAtt Nodes.GroupId}
