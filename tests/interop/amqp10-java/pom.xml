<!-- Maven only fetches the clients; `check` compiles the scenarios with javac. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>framegate</groupId>
  <artifactId>amqp10-java</artifactId>
  <version>1</version>
  <!-- The clients share a class path, so both get the newer Netty, which RabbitMQ's client needs. -->
  <dependencyManagement>
    <dependencies>
      <dependency><groupId>io.netty</groupId><artifactId>netty-bom</artifactId><version>4.2.17.Final</version><type>pom</type><scope>import</scope></dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>2.0.17</version></dependency>
    <dependency><groupId>org.apache.qpid</groupId><artifactId>qpid-jms-client</artifactId><version>2.7.0</version></dependency>
    <dependency><groupId>com.rabbitmq.client</groupId><artifactId>amqp-client</artifactId><version>1.4.0</version></dependency>
    <dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-autoconfigure</artifactId><version>3.4.5</version></dependency>
    <dependency><groupId>org.springframework</groupId><artifactId>spring-jms</artifactId><version>6.2.6</version></dependency>
  </dependencies>
</project>
