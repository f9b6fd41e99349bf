import java.util.List;
import java.util.Map;
import javax.security.auth.callback.Callback;
import javax.security.sasl.Sasl;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import software.amazon.msk.auth.iam.IAMClientCallbackHandler;
import software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler;

/** Prints what AWS's library would send to the host in the argument, in both mechanisms, until it is stopped. */
public class Sign {
    public static void main(String[] arguments) throws Exception {
        Class.forName("software.amazon.msk.auth.iam.IAMLoginModule");
        var credentials = new IAMClientCallbackHandler();
        credentials.configure(Map.of(), "AWS_MSK_IAM", List.of());
        var tokens = new IAMOAuthBearerLoginCallbackHandler();
        tokens.configure(Map.of(), "OAUTHBEARER", List.of());
        while (!System.out.checkError()) {
            var client = Sasl.createSaslClient(new String[] {"AWS_MSK_IAM"}, null, "kafka", arguments[0], Map.of(), credentials);
            System.out.println("AWS_MSK_IAM " + new String(client.evaluateChallenge(new byte[0])));
            var token = new OAuthBearerTokenCallback();
            tokens.handle(new Callback[] {token});
            System.out.println("OAUTHBEARER " + token.token().value());
            Thread.sleep(100);
        }
    }
}
