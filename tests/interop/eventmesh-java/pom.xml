<!-- Only names what is fetched; javac compiles. No release before 1.10 can be resolved (docs/protocols/eventmesh.md). -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>framegate</groupId>
  <artifactId>eventmesh-java</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.eventmesh</groupId><artifactId>eventmesh-sdk-java</artifactId><version>1.10.0-release</version></dependency>
  </dependencies>
</project>
